package clitest

import "strings"

// CollapseSpaces leaves one space between words, so that tests do not depend on
// column widths.
func CollapseSpaces(s string) string {
	lines := strings.Split(s, "\n")
	for i, l := range lines {
		lines[i] = strings.Join(strings.Fields(l), " ")
	}
	return strings.Join(lines, "\n")
}

// WithoutProgress drops the progress lines that a terminal would have erased.
func WithoutProgress(out string) (shown string) {
	for line := range strings.Lines(out) {
		parts := strings.Split(line, "\r\x1b[K")
		shown += parts[len(parts)-1]
	}
	return shown
}
