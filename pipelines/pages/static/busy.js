// Show a moving bar at the top of the window while the user waits for a page, a form or a preview.

const root = document.documentElement;
const requests = new Set();
let isLeaving = false;

function update() {
  root.classList.toggle("busy", isLeaving || requests.size > 0);
}

function setLeaving(value) {
  isLeaving = value;
  update();
}

// A download or a cancelled navigation never unloads the page, so the bar also ends with the next action.
addEventListener("beforeunload", () => setLeaving(true));
for (const name of ["pageshow", "pointerdown", "keydown"]) addEventListener(name, () => setLeaving(false));

document.addEventListener("htmx:beforeSend", ({ detail: { elt, xhr } }) => {
  if (elt.getAttribute("hx-trigger")?.includes("every")) return; // Nobody waits for polling.
  requests.add(xhr);
  xhr.addEventListener("loadend", () => requests.delete(xhr) && update());
  update();
});
