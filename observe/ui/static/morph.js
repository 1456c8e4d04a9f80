// Patches the DOM in place, which preserves focus, scrolling and hover.

/** Attributes that the user or a script sets, and the server never does. */
const local = new Set(["open", "style"]);

/**
 * Makes a node equal to another, whose children it may take.
 * @param {Node} node
 * @param {Node} next
 */
export function morph(node, next) {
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
