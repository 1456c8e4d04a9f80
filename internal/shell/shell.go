// Package shell quotes the words of commands that users paste into a POSIX shell.
package shell

import (
	"regexp"
	"strings"
)

// plain matches a word that needs no quotes.
var plain = regexp.MustCompile(`^[A-Za-z0-9_@%+=:,./-]+$`)

// Quote puts a word in single quotes, unless a shell would read it unchanged.
func Quote(word string) string {
	if plain.MatchString(word) {
		return word
	}
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}
