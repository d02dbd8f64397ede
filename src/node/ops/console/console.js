// Replaces the content of the page with what the node sends every second. Without this script the page stays as loaded.
"use strict";
(() => {
  const main = document.getElementById("main");
  const state = document.getElementById("live");
  if (!main.dataset.live) return;
  let source = null, last = "", heard = Date.now();

  const replace = (html) => {
    heard = Date.now();
    state.textContent = "live";
    state.className = "good";
    if (html === last) return;
    last = html;
    // Keep the focus, the scroll positions, and which sections are open.
    const focused = main.contains(document.activeElement) ? document.activeElement.id : "";
    const kept = [...main.querySelectorAll("[id]")].map((it) => [it.id, it.scrollLeft, it.open]);
    main.innerHTML = html;
    for (const [id, left, open] of kept) {
      const it = document.getElementById(id);
      if (!it) continue;
      it.scrollLeft = left;
      if (open !== undefined) it.open = open;
    }
    if (focused) document.getElementById(focused)?.focus({ preventScroll: true });
  };

  const connect = () => {
    source?.close();
    source = new EventSource(main.dataset.live);
    source.addEventListener("content", (event) => replace(event.data));
  };
  // The browser reconnects by itself when a stream ends, but not after a refusal.
  setInterval(() => {
    if (document.hidden || Date.now() - heard < 4000) return;
    state.textContent = "the node does not answer; this is its last state";
    state.className = "bad";
    if (source.readyState === EventSource.CLOSED) connect();
  }, 2000);
  document.addEventListener("visibilitychange", () => (document.hidden ? source?.close() : connect()));
  connect();
})();
