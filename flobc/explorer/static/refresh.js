// Keep each element with data-refresh up to date: fetch that address, or else this page, and take its copy of the
// element. While the server does not answer, the page says so, and shows nothing as good.

import { morph } from "./morph.js";

const POLL_MS = 1500;
const PATIENCE_MS = 5000; // after this, a request counts as unanswered, but a slow port-forward may still finish it
const TIMEOUT_MS = 30000;
const silent = new Set();

function setSilent(element, isSilent) {
  silent[isSilent ? "add" : "delete"](element);
  document.body.classList.toggle("stale", silent.size > 0);
  document.getElementById("connection").hidden = silent.size === 0;
}

async function follow(element) {
  const impatience = setTimeout(setSilent, PATIENCE_MS, element, true);
  try {
    const response = await fetch(element.dataset.refresh || location.href, { signal: AbortSignal.timeout(TIMEOUT_MS) });
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    const fresh = page.getElementById(element.id);
    if (fresh === null && response.ok) return location.reload(); // the real page has replaced an error
    morph(element, fresh);
    if (!element.dataset.refresh) document.title = page.title;
    setSilent(element, false);
  } catch {
    setSilent(element, true);
  } finally {
    clearTimeout(impatience);
  }
  wait(element);
}

function wait(element) {
  // A page that nobody sees would only keep the explorer verifying.
  setTimeout(() => {
    if (!document.hidden) return follow(element);
    document.body.classList.add("stale");
    document.addEventListener("visibilitychange", () => follow(element), { once: true });
  }, POLL_MS);
}

for (const element of document.querySelectorAll("[data-refresh]")) wait(element);
