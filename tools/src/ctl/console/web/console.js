// Keeps the page current. The server renders and escapes all content.
"use strict";

const PERIOD_MS = 2000;
const TIMEOUT_MS = 15000;

// Changes only what differs, so that focus, selections and scroll positions survive.
function patch(old, fresh) {
  if (old.isEqualNode(fresh)) return;
  const children = [...fresh.childNodes];
  if (old.cloneNode().isEqualNode(fresh.cloneNode()) && old.childNodes.length === children.length) {
    children.forEach((child, index) => patch(old.childNodes[index], child));
  } else {
    old.replaceWith(fresh);
  }
}

async function refresh() {
  const response = await fetch(location.href, { signal: AbortSignal.timeout(TIMEOUT_MS) });
  if (response.redirected) return location.assign("/login");
  if (!response.ok) throw new Error(response.statusText);
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  document.title = page.title;
  patch(document.querySelector("main"), page.querySelector("main"));
}

async function poll() {
  if (!document.hidden) {
    document.getElementById("stale").hidden = await refresh().then(() => true, () => false);
  }
  setTimeout(poll, PERIOD_MS);
}

document.addEventListener("click", ({ target }) => {
  if (!target.matches(".command button")) return;
  const code = target.previousElementSibling;
  getSelection().selectAllChildren(code);
  navigator.clipboard?.writeText(code.textContent).then(() => (target.textContent = "Copied"));
});

if (location.search === "?rescan") history.replaceState(null, "", location.pathname);
setTimeout(poll, PERIOD_MS);
