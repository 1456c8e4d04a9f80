// Package spelling finds what a mistyped name was meant to be.
package spelling

import "strings"

// Nearest returns the name that the user most likely meant to type, or "". It
// ignores case and separators, and forgives about one typo in four letters.
func Nearest(typed string, names []string) (nearest string) {
	plain := strings.NewReplacer("-", "", "_", "", ".", "")
	typed = strings.ToLower(plain.Replace(typed))

	best := min((len(typed)+1)/4, 2) + 1
	for _, name := range names {
		plainName := strings.ToLower(plain.Replace(name))
		if len(typed) >= len(plainName)+best {
			continue // This bounds the work for a long input.
		}
		if d := editDistance(typed, plainName); d < best {
			nearest = name
			best = d
		}
	}
	return nearest
}

// editDistance counts the insertions, deletions, substitutions and swaps of
// neighbors that turn a into b.
func editDistance(a, b string) int {
	d := make([][]int, len(a)+1)
	for i := range d {
		d[i] = make([]int, len(b)+1)
		for j := range d[i] {
			if i == 0 || j == 0 {
				d[i][j] = i + j
				continue
			}

			d[i][j] = min(d[i-1][j], d[i][j-1], d[i-1][j-1]) + 1
			if a[i-1] == b[j-1] {
				d[i][j] = d[i-1][j-1]
			}
			if i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1] {
				d[i][j] = min(d[i][j], d[i-2][j-2]+1)
			}
		}
	}
	return d[len(a)][len(b)]
}
