// Keep the overview up to date. The server sends the part of the page that changes whenever the chain grows.
// refresh.js says if the server is gone.

import { morph } from "./morph.js";

const live = document.getElementById("live");
const title = document.title;
let height = null;

function take(event) {
  const { html, height: newest } = JSON.parse(event.data);
  morph(live, new DOMParser().parseFromString(html, "text/html").body);
  document.title = height !== null && newest !== height ? `${newest} · ${title}` : document.title;
  height = newest;
  document.getElementById("paused").hidden = true;
}

function follow() {
  const events = new EventSource("/events");
  events.onmessage = take;
  events.onerror = () => {
    document.getElementById("paused").hidden = false;
    // browsers do not reconnect after an error response
    if (events.readyState === EventSource.CLOSED) setTimeout(follow, 3000);
  };
  addEventListener("pagehide", () => events.close(), { once: true });
}

addEventListener("pageshow", (event) => { if (event.persisted) follow(); });
follow();
