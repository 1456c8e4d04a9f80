package browser

import "strings"

// unreadable finds the lines of text that the window or an ancestor cuts off at the side, and
// those that run into another. It skips the map, which pans, and what is hidden on purpose.
const unreadable = `(() => {
	const faults = [];
	const lines = [];
	const walker = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
	while (walker.nextNode()) {
		const text = walker.currentNode.nodeValue.trim();
		const parent = walker.currentNode.parentElement;
		if (!text || !parent.checkVisibility() || parent.closest("#map, #paused, .unseen, .skip, select, title")) {
			continue;
		}
		const range = document.createRange();
		range.selectNode(walker.currentNode);
		for (const box of range.getClientRects()) {
			let cut = box.left < -1 || box.right > innerWidth + 1;
			let scrolledAway = false;
			for (let e = parent; e; e = e.parentElement) {
				if (getComputedStyle(e).overflowX !== "visible") {
					const frame = e.getBoundingClientRect();
					cut ||= box.left < frame.left - 1 || box.right > frame.right + 1;
					scrolledAway ||= box.top < frame.top || box.bottom > frame.bottom;
				}
			}
			if (cut) {
				faults.push("cut off: " + text);
			}
			if (scrolledAway) {
				continue;
			}
			const other = lines.find((o) => o.node !== walker.currentNode &&
				Math.min(box.right, o.box.right) - Math.max(box.left, o.box.left) > 2 &&
				Math.min(box.bottom, o.box.bottom) - Math.max(box.top, o.box.top) > 5);
			if (other) {
				faults.push("overlapping: " + text + " and " + other.text);
			}
			lines.push({box, text, node: walker.currentNode});
		}
	}
	return [...new Set(faults)].slice(0, 5).map((fault) => fault.replace(/\s+/g, " ")).join("\n");
})()`

// WantReadable fails the test if the page has text that is cut off, that needs scrolling
// sideways, or that overlaps other text.
func (p *Page) WantReadable() {
	p.t.Helper()
	for fault := range strings.Lines(p.Eval(unreadable)) {
		p.t.Errorf("%s: %s", p.Eval(`location.pathname + location.search + " at " + innerWidth + " px"`), strings.TrimSpace(fault))
	}
}
