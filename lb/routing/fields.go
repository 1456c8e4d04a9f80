package routing

import "slices"

// JoinField adds the next line of a header to the value of its earlier ones,
// which is nil at first. A header's lines are one list (RFC 9110, 5.3), and
// HTTP/2 clients send each cookie as a line (RFC 9113, 8.2.3). name is in lower
// case.
//
// The result is never nil. It allocates only from the second line on, and never
// writes to the buffer of the first.
func JoinField(name string, value, next []byte) []byte {
	switch {
	case value == nil && next == nil:
		return []byte{}
	case value == nil:
		return slices.Clip(next)
	case name == "cookie":
		return append(append(value, "; "...), next...)
	}
	return append(append(value, ", "...), next...)
}

// SameVariable reports whether a backend could take two header names for the
// same. CGI and its descendants ignore case and turn "-" into "_", and some do
// that to all punctuation.
func SameVariable(a, b string) bool {
	if len(a) != len(b) {
		return false
	}
	for i := range len(a) {
		if a[i] != b[i] && foldName(a[i]) != foldName(b[i]) {
			return false
		}
	}
	return true
}

// PlainName reports whether a header name has only letters, digits and hyphens.
func PlainName(name string) bool {
	for i := range len(name) {
		if c := name[i]; c != '-' && foldName(c) == '-' {
			return false
		}
	}
	return true
}

func foldName(c byte) byte {
	switch {
	case 'a' <= c && c <= 'z', '0' <= c && c <= '9':
		return c
	case 'A' <= c && c <= 'Z':
		return c + 'a' - 'A'
	}
	return '-'
}
