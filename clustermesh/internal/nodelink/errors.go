package nodelink

import (
	"fmt"
	"strings"
	"unicode"
)

// maxSentence limits displayed text from another cluster, in bytes.
const maxSentence = 1000

// Sanitize turns text from another process into one printable line.
func Sanitize(text string) string {
	if len(text) > maxSentence {
		text = text[:maxSentence] + "…"
	}
	return strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return ' '
		}
		return r
	}, strings.ToValidUTF8(text, "?"))
}

// JoinErrors joins errors with semicolons, omitting duplicates.
func JoinErrors(errs []error) error {
	all := errs[0]
	for _, err := range errs[1:] {
		if !strings.Contains(all.Error(), err.Error()) {
			all = fmt.Errorf("%w; %w", all, err)
		}
	}
	return all
}
