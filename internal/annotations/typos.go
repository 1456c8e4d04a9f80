package annotations

import "causeway/internal/spelling"

// Resembles returns the one of names that a key is, or is a typo of, or "". Another
// known annotation is never a typo.
func Resembles(key string, names ...string) string {
	meant := spelling.Nearest(key, names)
	if _, known := Lookup(key); known && key != meant {
		return ""
	}
	return meant
}

// FindSimilar returns the first key by name that is one of names or a typo of it, or "".
func FindSimilar(all map[string]string, names ...string) (first string) {
	for key := range all {
		if Resembles(key, names...) != "" && (first == "" || key < first) {
			first = key
		}
	}
	return first
}

// FindTypo is like [FindSimilar], but skips the names themselves. It also returns the one that was meant.
func FindTypo(all map[string]string, names ...string) (first, meant string) {
	for key := range all {
		if name := Resembles(key, names...); name != "" && name != key && (first == "" || key < first) {
			first = key
			meant = name
		}
	}
	return first, meant
}
