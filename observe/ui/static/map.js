// Pan, zoom and selection in the service map. The server does the layout.

import { navigate } from "./live.js";

const margin = 16;
const smallest = 0.05;
/** Smaller text is unreadable, so the map starts cropped instead. */
const readable = 0.68;
/** A phone would then show only the clients. It gets the whole map, and a list of the edges. */
const narrow = matchMedia("(width < 52rem)");

const view = { x: 0, y: 0, scale: 1 };
/** Until the user moves the map, it follows the size of the graph and window. */
let moved = false;
/** @type {{ x: number, y: number } | undefined} */
let drag;
let dragged = false;
/** The ID of the card under the pointer or with the focus. */
let traced = "";
/** The ID of the card or edge that gets the focus back when the panel closes. */
let opener = "";

const svg = () => document.getElementById("map");

/** @param {EventTarget | null} target @param {string} selector */
const closest = (target, selector) => (target instanceof Element ? target.closest(selector) : null);

function draw() {
  const transform = `translate(${view.x}px, ${view.y}px) scale(${view.scale})`;
  document.getElementById("viewport")?.style.setProperty("transform", transform);
}

/** @param {number} minimum scale */
function fit(minimum) {
  const map = svg();
  if (!map) {
    return;
  }
  const box = map.getBoundingClientRect();
  const width = Number(map.dataset.width);
  const height = Number(map.dataset.height);
  view.scale = Math.max(minimum, Math.min((box.width - 2 * margin) / width, (box.height - 2 * margin) / height, 1.2));
  view.x = Math.max(margin, (box.width - width * view.scale) / 2);
  view.y = Math.max(margin, (box.height - height * view.scale) / 2);
  draw();
}

/** @param {number} dx @param {number} dy */
function pan(dx, dy) {
  view.x += dx;
  view.y += dy;
  moved = true;
  draw();
}

/**
 * @param {number} factor
 * @param {MouseEvent} [around] the fixed point, by default the center
 */
function zoom(factor, around) {
  const box = svg()?.getBoundingClientRect();
  if (!box) {
    return;
  }
  const x = around ? around.clientX - box.left : box.width / 2;
  const y = around ? around.clientY - box.top : box.height / 2;
  const change = Math.min(3, Math.max(0.1, view.scale * factor)) / view.scale;
  view.scale *= change;
  pan((view.x - x) * (change - 1), (view.y - y) * (change - 1));
}

function showAll() {
  moved = true;
  fit(smallest);
}

/** @type {Record<string, () => void>} By key, and by the data-zoom of a button. */
const commands = {
  ArrowLeft: () => pan(60, 0),
  ArrowRight: () => pan(-60, 0),
  ArrowUp: () => pan(0, 60),
  ArrowDown: () => pan(0, -60),
  "+": () => zoom(1.25),
  "=": () => zoom(1.25),
  in: () => zoom(1.25),
  "-": () => zoom(0.8),
  out: () => zoom(0.8),
  0: showAll,
  fit: showAll,
};

/** Emphasizes the edges of one card. A refresh removes the class again. */
function trace() {
  for (const edge of document.querySelectorAll(".edge")) {
    edge.classList.toggle("traced", [edge.getAttribute("data-from"), edge.getAttribute("data-to")].includes(traced));
  }
}

/** @param {Event} event */
function onPoint(event) {
  const card = closest(event.target, ".node")?.id ?? "";
  if (card !== traced) {
    traced = card;
    trace();
  }
}

/**
 * Changes the selection or expands a namespace without a page load, which would
 * reset the view.
 * @param {Element} link
 */
async function select(link) {
  history.pushState(null, "", link.getAttribute("href"));
  await navigate();
  if (link.matches(".node, .edge")) {
    opener = link.id;
  }
  const toggle = link.matches(".toggle") ? document.getElementById(link.id) : null;
  (toggle ?? document.getElementById("panel") ?? document.getElementById(opener) ?? svg())?.focus();
}

/** @param {MouseEvent} event */
function onClick(event) {
  const link = closest(event.target, "[data-select]");
  if (dragged && event.detail > 0) {
    event.preventDefault();
  } else if (link && !event.ctrlKey && !event.metaKey && !event.shiftKey) {
    event.preventDefault();
    void select(link);
  }
  commands[closest(event.target, "[data-zoom]")?.getAttribute("data-zoom") ?? ""]?.();
}

/** @param {KeyboardEvent} event */
function onKey(event) {
  const command = commands[event.key];
  const close = document.querySelector("[data-close]");
  if (event.key === "Escape" && close) {
    void select(close);
  } else if (command && closest(event.target, "#map") && !event.ctrlKey && !event.metaKey && !event.altKey) {
    event.preventDefault();
    command();
  }
}

/** @param {PointerEvent} event */
function onMove(event) {
  if (!drag || event.buttons === 0) {
    return;
  }
  const dx = event.clientX - drag.x;
  const dy = event.clientY - drag.y;
  if (dragged || Math.hypot(dx, dy) > 4) {
    dragged = true;
    drag = { x: event.clientX, y: event.clientY };
    pan(dx, dy);
  }
}

/** Brings a card, or an edge's destination, into view when it gets the keyboard focus. @param {FocusEvent} event */
function onFocus(event) {
  const focused = closest(event.target, ":is(.node, .edge, .toggle):focus-visible");
  const card = (document.getElementById(focused?.getAttribute("data-to") ?? "") ?? focused)?.getBoundingClientRect();
  const box = svg()?.getBoundingClientRect();
  if (
    card &&
    box &&
    (card.left < box.left || card.right > box.right || card.top < box.top || card.bottom > box.bottom)
  ) {
    pan(box.left + box.width / 2 - card.left - card.width / 2, box.top + box.height / 2 - card.top);
  }
}

/** @param {HTMLElement} page the live region, which outlasts the SVG */
export function startMap(page) {
  const update = () => (moved ? draw() : fit(narrow.matches ? smallest : readable));
  update();
  document.addEventListener("refreshed", update);
  document.addEventListener("refreshed", trace);
  window.addEventListener("resize", update);
  window.addEventListener("popstate", navigate);
  window.addEventListener("pointermove", onMove);
  page.addEventListener("click", onClick);
  page.addEventListener("keydown", onKey);
  page.addEventListener("focusin", onFocus);
  page.addEventListener("focusin", onPoint);
  document.addEventListener("pointerover", onPoint);
  page.addEventListener("dragstart", (event) => event.preventDefault());
  document.addEventListener("pointerdown", (event) => {
    dragged = false;
    drag = closest(event.target, "#map") ? { x: event.clientX, y: event.clientY } : undefined;
  });
  page.addEventListener("wheel", (event) => {
    if (closest(event.target, "#map")) {
      event.preventDefault();
      zoom(Math.exp(-event.deltaY / 500), event);
    }
  });
}
