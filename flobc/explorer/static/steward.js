// Keep a steward's page up to date: fetch it again, and replace its content if that has changed.

const POLL_MS = 3000; // about the time in which a steward switches from the terminal to the browser
const TIMEOUT_MS = 30000; // enough for a slow port-forward
const main = document.getElementById("main");
const connection = document.getElementById("connection");
let shown = main.innerHTML;

function showConnection(kind, sentence) {
  if (connection.textContent === sentence) return;
  connection.className = `connection ${kind}`;
  connection.textContent = sentence;
}

function listControls() {
  return [...main.querySelectorAll("a, summary, [tabindex]")];
}

function identify(control) {
  return control.href ?? control.getAttribute("aria-label") ?? control.parentElement.id;
}

// Open sections, the keyboard focus and a selection stay if the new content still has them.
function show(fresh) {
  shown = fresh.innerHTML;
  const focused = listControls().find((control) => control === document.activeElement);
  const name = focused && identify(focused);
  for (const details of fresh.querySelectorAll("details")) details.open = document.getElementById(details.id)?.open;
  const old = [...main.children];
  const parts = [...fresh.children];
  parts.forEach((part, index) => {
    if (index >= old.length) main.append(part);
    else if (!part.isEqualNode(old[index])) old[index].replaceWith(part);
  });
  for (const part of old.slice(parts.length)) part.remove();
  if (focused?.isConnected === false) listControls().find((each) => identify(each) === name)?.focus({ preventScroll: true });
}

async function follow() {
  try {
    const response = await fetch(location.pathname, { signal: AbortSignal.timeout(TIMEOUT_MS) });
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    const fresh = page.getElementById("main");
    if (fresh === null && response.ok) return location.reload(); // results have replaced an error
    if (fresh.innerHTML !== shown) show(fresh);
    document.title = page.title;
    showConnection("", "This page updates itself.");
  } catch {
    showConnection("bad", "Disconnected, so this may be out of date. Does flobc explorer still run?");
  }
  setTimeout(follow, POLL_MS);
}

follow();
