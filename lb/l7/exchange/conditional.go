package exchange

import "strings"

func (op EditOp) removes() bool { return op == Set || op == Remove }

// Resolve turns each AddIfAbsent and SetIfPresent into an edit that does not depend
// on the message, in place. has reports whether the message has a header.
func Resolve(edits []Edit, has func(name string) bool) {
	for i := range edits {
		e := &edits[i]
		if e.Op != AddIfAbsent && e.Op != SetIfPresent {
			continue
		}

		present := has(e.Name)
		for _, earlier := range edits[:i] {
			if strings.EqualFold(earlier.Name, e.Name) {
				present = earlier.Op != Remove
			}
		}

		switch {
		case present != (e.Op == SetIfPresent):
			*e = Edit{Op: Remove} // No header has an empty name.
		case present:
			e.Op = Set
		default:
			e.Op = Add
		}
	}
}
