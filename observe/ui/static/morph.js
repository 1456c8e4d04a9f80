// Patches the DOM in place, which preserves focus, scrolling and hover.

/** Attributes that the user or a script sets, and the server never does. */
const local = new Set(["open", "style"]);

/**
 * Patches a region. The focus stays with its link wherever that has moved, and never remains on
 * one that has come to lead elsewhere.
 * @param {Element} region
 * @param {Element} next
 */
export function morphKeepingFocus(region, next) {
  const focused = document.activeElement;
  if (!(focused instanceof HTMLElement || focused instanceof SVGElement) || !region.contains(focused)) {
    morph(region, next);
    return;
  }

  const href = focused.getAttribute("href");
  morph(region, next);

  const unchanged = focused.isConnected && (focused.id !== "" || focused.getAttribute("href") === href);
  const same = unchanged ? focused : [...region.querySelectorAll("a")].find((a) => a.getAttribute("href") === href);
  if (same) {
    same.focus({ preventScroll: true });
  } else {
    focused.blur();
  }
}

/**
 * Makes a node equal to another, whose children it may take.
 * @param {Node} node
 * @param {Node} next
 */
function morph(node, next) {
  if (!(node instanceof Element && next instanceof Element)) {
    if (node.nodeValue !== next.nodeValue) {
      node.nodeValue = next.nodeValue;
    }
    return;
  }
  if (node.hasAttribute("data-keep") || node.isEqualNode(next)) {
    return;
  }
  for (const name of node.getAttributeNames()) {
    if (!local.has(name) && !next.hasAttribute(name)) {
      node.removeAttribute(name);
    }
  }
  for (const { name, value } of next.attributes) {
    if (node.getAttribute(name) !== value) {
      node.setAttribute(name, value);
    }
  }
  morphChildren(node, next);
}

/** @param {Node} node */
const idOf = (node) => (node instanceof Element ? node.id : "");

/**
 * Matches children by ID, or else by position.
 * @param {Element} parent
 * @param {Element} next
 */
function morphChildren(parent, next) {
  const wanted = new Set([...next.children].map(idOf));
  const byID = new Map([...parent.children].map((child) => [child.id, child]));
  let cursor = parent.firstChild;
  for (const child of [...next.childNodes]) {
    const id = idOf(child);
    const known = id ? byID.get(id) : undefined;
    // Removing what is in the way avoids moving an element, which would blur it.
    while (cursor && cursor !== known && (idOf(cursor) ? !wanted.has(idOf(cursor)) : known)) {
      const obsolete = cursor;
      cursor = cursor.nextSibling;
      obsolete.remove();
    }
    const similar = !id && cursor && !idOf(cursor) && cursor.nodeName === child.nodeName;
    const match = similar ? cursor : known;
    if (match && match === cursor) {
      cursor = match.nextSibling;
    } else {
      parent.insertBefore(match ?? child, cursor);
    }
    if (match) {
      morph(match, child);
    }
  }
  while (cursor) {
    const obsolete = cursor;
    cursor = cursor.nextSibling;
    obsolete.remove();
  }
}
