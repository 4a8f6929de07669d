// Keep the overview up to date. The server sends the part of the page that changes whenever the chain grows.

const live = document.getElementById("live");
const connection = document.getElementById("connection");
const title = document.title;
let waiting = null;
let height = null;

function showConnection(kind, sentence) {
  if (connection.textContent === sentence) return;
  connection.className = `connection ${kind}`;
  connection.textContent = sentence;
}

function show() {
  // do not replace content that has the keyboard focus or a text selection
  const selection = document.getSelection();
  const isHeld = live.contains(document.activeElement) || (!selection.isCollapsed && live.contains(selection.anchorNode));
  if (waiting === null || isHeld) return;
  live.innerHTML = waiting;
  waiting = null;
}

function take(event) {
  const { html, condition, height: newest } = JSON.parse(event.data);
  waiting = html;
  show();
  if (condition === "live") showConnection("good", "Live: this page follows the chain.");
  else if (condition === "reconnecting") showConnection("bad", "Reconnecting: the explorer has lost its ledger.");
  else showConnection("", "Catching up with the chain …");
  document.title = height !== null && newest !== height ? `${newest} · ${title}` : document.title;
  height = newest;
}

function follow() {
  const events = new EventSource("/events");
  events.onmessage = take;
  events.onerror = () => {
    showConnection("bad", "Disconnected: trying to reach the explorer again …");
    // browsers do not reconnect after an error response
    if (events.readyState === EventSource.CLOSED) setTimeout(follow, 3000);
  };
  addEventListener("pagehide", () => events.close(), { once: true });
}

live.addEventListener("focusout", () => setTimeout(show));
addEventListener("pageshow", (event) => { if (event.persisted) follow(); });
showConnection("", "Connecting …");
follow();
