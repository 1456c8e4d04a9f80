package suggest

import (
	"fmt"
	"slices"
	"strings"
)

// keepLowest adds v to a sorted set, which it limits to the lowest n values.
// Unlike the first n, those do not depend on the order of the records.
func keepLowest[T any](set []T, v T, n int, compare func(a, b T) int) []T {
	i, found := slices.BinarySearchFunc(set, v, compare)
	if found || i >= n {
		return set
	}
	return slices.Insert(set[:min(len(set), n-1)], i, v)
}

// maxListed limits the items of a list in a warning or comment.
const maxListed = 8

// listOf joins the first items, and indicates whether there are more.
func listOf[T any](items []T) string {
	var texts []string
	for _, item := range items[:min(len(items), maxListed)] {
		texts = append(texts, fmt.Sprint(item))
	}
	if len(items) > maxListed {
		return strings.Join(texts, ", ") + " and more"
	}
	return strings.Join(texts, ", ")
}
