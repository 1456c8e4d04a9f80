package progress

import "causeway/internal/phrase"

// Nodes names the first few nodes, and counts the rest.
func Nodes(names []string) string {
	const few = 3
	if len(names) == 1 {
		return "node " + names[0]
	}
	return "nodes " + phrase.Some(names, few)
}
