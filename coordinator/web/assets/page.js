// Keeps the elements with the attribute data-live up to date, and shows that a form is being processed.

const live = document.getElementById("live");
const stale = document.getElementById("stale");
const working = document.getElementById("working");

const leastPause = 2000; // ms
const restFactor = 10; // a slow page is fetched less often
const patience = 25000; // ms

// Makes old equal to fresh. Nodes that remain keep the focus and the selection. Rows are matched by their IDs, so a
// focused button never becomes that of another checkpoint.
function update(old, fresh) {
  if (old.isEqualNode(fresh)) return;
  if (!old.cloneNode().isEqualNode(fresh.cloneNode())) return old.replaceWith(fresh);
  const children = [...fresh.childNodes];
  for (const child of [...old.children]) {
    if (child.id && !children.some((c) => c.id === child.id)) child.remove();
  }
  children.forEach((child, i) => {
    const there = old.childNodes[i];
    if (there && there.id === child.id) update(there, child);
    else old.insertBefore(child, there ?? null);
  });
  while (old.childNodes.length > children.length) old.lastChild.remove();
}

async function refresh() {
  const reply = await fetch(location.href, { signal: AbortSignal.timeout(patience) }).catch(() => {
    throw new Error("The server does not answer.");
  });
  if (reply.status === 403) return location.reload(); // the login has ended, so nothing stays on the screen
  const text = await reply.text();
  if (!reply.headers.get("Content-Type").startsWith("text/html")) throw new Error(text);
  const page = new DOMParser().parseFromString(text, "text/html");
  if (!reply.ok) throw new Error(page.getElementById("problem").textContent);
  for (const part of document.querySelectorAll("[data-live]")) {
    const scrolledBack = part.parentNode.scrollTop < 0; // somebody reads older output of a console
    const selected = part.id === "output" && !getSelection().isCollapsed;
    if (!scrolledBack && !selected) update(part, page.getElementById(part.id));
  }
}

async function follow() {
  live.parentNode.hidden = false;
  for (let shown = new Date(), took = 0; ; ) {
    await new Promise((wake) => setTimeout(wake, Math.max(leastPause, restFactor * took)));
    took = 0;
    if (document.hidden || !live.checked) continue;
    const begun = performance.now();
    try {
      await refresh();
      took = performance.now() - begun;
      shown = new Date();
      stale.hidden = true;
    } catch (error) {
      const text = `Not updated since ${shown.toISOString().slice(11, 19)}Z. ${error.message}`;
      if (stale.textContent !== text) stale.textContent = text;
      stale.hidden = false;
    }
  }
}

addEventListener("submit", ({ target }) => {
  if (!target.dataset.working) return;
  working.textContent = `${target.dataset.working}… This continues if you leave the page.`;
  working.hidden = false;
});

// A page from the browser's history has a request ID that is used up.
addEventListener("pageshow", ({ persisted }) => persisted && location.reload());

if (document.querySelector("[data-live]")) follow();
