// Keeps the page current by fetching it again and patching what differs, so focus and scroll positions stay.
const toggle = document.getElementById("live");
const problem = document.getElementById("problem");
const parse = (text) => new DOMParser().parseFromString(text, "text/html");
const isPaused = () => toggle.ariaPressed === "false";

function patch(old, fresh) {
  if (old.nodeType !== Node.ELEMENT_NODE) {
    if (old.data !== fresh.data) old.data = fresh.data;
    return;
  }
  if (old.hasAttribute("data-keep") || old.isEqualNode(fresh)) return;
  const source = old.dataset.source;
  for (const name of new Set([...old.getAttributeNames(), ...fresh.getAttributeNames()])) {
    const value = fresh.getAttribute(name);
    if (name === "open" || value === old.getAttribute(name)) continue;
    if (value === null) old.removeAttribute(name);
    else old.setAttribute(name, value);
  }
  if (source !== old.dataset.source) load(old);

  const key = (node) => `${node.nodeName} ${node.id ?? ""}`;
  const unused = new Map([...old.childNodes].map((node) => [key(node), []]));
  for (const node of old.childNodes) unused.get(key(node)).push(node);
  const pairs = [...fresh.childNodes].map((node) => [unused.get(key(node))?.shift(), node]);
  let kept;
  for (const node of [...unused.values()].flat()) {
    // What has the focus stays, dimmed, until the focus moves on.
    if (node.contains(document.activeElement)) (kept = node).classList.add("stale");
    else node.remove();
  }
  let next = old.firstChild;
  for (const [match, node] of pairs) {
    // Move text rather than an element, which would lose its scroll position.
    while (match instanceof Element && (next === kept || next instanceof Text)) next = next.nextSibling;
    if (match === next) next = next.nextSibling;
    else old.insertBefore(match ?? node, next);
    if (match) patch(match, node);
  }
}

async function refresh() {
  let message = "";
  try {
    const options = { headers: { "X-Refresh": "1" }, signal: AbortSignal.timeout(30000) };
    const response = await fetch(location.href, options);
    const page = parse(await response.text());
    if (!response.ok || !page.getElementById("live")) {
      message = page.getElementById("reason")?.textContent ?? "Reload the page; you may have to sign in again.";
    } else if (!isPaused()) {
      const focused = document.activeElement;
      patch(document.getElementById("page"), page.getElementById("page"));
      if (document.activeElement !== focused) focused.focus({ preventScroll: true });
      document.title = page.title;
    }
  } catch {
    message = "The server does not answer.";
  }
  message &&= `This page is out of date. ${message}`;
  if (problem.textContent !== message) problem.textContent = message;
}

async function load(details) {
  if (!details.open || !details.dataset.source) return;
  // On a failure the link to the same content stays.
  const response = await fetch(details.dataset.source).catch(() => null);
  const content = response?.ok && parse(await response.text()).getElementById("content");
  if (content) details.lastElementChild.replaceChildren(content);
}

document.addEventListener("toggle", (event) => load(event.target), true);
document.addEventListener("submit", (event) => {
  if (event.target.method === "post") event.submitter.disabled = true;
});
addEventListener("pageshow", () => {
  for (const button of document.querySelectorAll("button:disabled")) button.disabled = false;
});

const centre = document.querySelector(".graph [aria-current]");
if (centre) {
  const frame = centre.closest(".graph");
  const [inner, outer] = [centre, frame].map((element) => element.getBoundingClientRect());
  frame.scrollBy(
    inner.x - outer.x - (outer.width - inner.width) / 2,
    inner.y - outer.y - (outer.height - inner.height) / 2,
  );
}

// A reload must not repeat the notice of a change.
const address = new URL(location.href);
for (const name of ["done", "count"]) address.searchParams.delete(name);
history.replaceState(null, "", address);

if (toggle) {
  toggle.hidden = false;
  toggle.addEventListener("click", () => (toggle.ariaPressed = String(isPaused())));
  for (let delay = document.querySelector("[aria-busy]") ? 0 : 1000; ; delay = 1000) {
    await new Promise((resolve) => setTimeout(resolve, delay));
    if (!document.hidden && !isPaused()) await refresh();
  }
}
