// Keeps the page current. The server renders and escapes all content.
"use strict";

const PERIOD_MS = 2000;
const TIMEOUT_MS = 15000;

const keyOf = (node) => `${node.nodeName} ${node.id ?? ""} ${node.dataset?.key ?? ""}`;

// Changes only what differs, so that focus, selections and scroll positions survive.
function patch(old, fresh) {
  if (old.isEqualNode(fresh)) return;
  if (!(old instanceof Element)) return old.replaceWith(fresh);
  for (const name of new Set([...old.getAttributeNames(), ...fresh.getAttributeNames()])) {
    const value = fresh.getAttribute(name);
    if (value === null) old.removeAttribute(name);
    else if (value !== old.getAttribute(name)) old.setAttribute(name, value);
  }
  const rest = [...old.childNodes];
  for (const child of [...fresh.childNodes]) {
    // Only an element is worth the removal of the nodes before it.
    const candidates = child instanceof Element ? rest : rest.slice(0, 1);
    const index = candidates.findIndex((node) => keyOf(node) === keyOf(child));
    if (index < 0) {
      old.insertBefore(child, rest[0] ?? null);
    } else {
      rest.splice(0, index).forEach((node) => node.remove());
      patch(rest.shift(), child);
    }
  }
  rest.forEach((node) => node.remove());
}

async function refresh() {
  const response = await fetch(location.href, { signal: AbortSignal.timeout(TIMEOUT_MS) });
  if (response.redirected) return location.assign(response.url);
  if (!response.ok) throw new Error(response.statusText);
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  if (!document.hidden) document.title = page.title;
  patch(document.querySelector("main"), page.querySelector("main"));
}

async function poll() {
  if (!document.hidden) {
    const isCurrent = await refresh().then(() => true, () => false);
    document.getElementById("stale").hidden = isCurrent;
    if (!isCurrent) document.title = "Out of date · Quoring";
  }
  setTimeout(poll, PERIOD_MS);
}

document.addEventListener("click", ({ target }) => {
  if (!target.matches(".command button")) return;
  const code = target.previousElementSibling;
  getSelection().selectAllChildren(code);
  navigator.clipboard?.writeText(code.textContent).then(() => (target.textContent = "Copied"));
});

// A hidden tab does not refresh, so its title must not claim a state.
document.addEventListener("visibilitychange", () => {
  if (document.hidden) document.title = "Paused · Quoring";
});

if (location.search === "?rescan") history.replaceState(null, "", location.pathname);
setTimeout(poll, PERIOD_MS);
