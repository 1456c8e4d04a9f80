package match

import (
	"bytes"
	"iter"
	"strings"
)

// maxHost is the longest DNS name, in bytes.
const maxHost = 253

// hostKey is the map key of a host name. "*.example.com" becomes
// ".example.com", so that a lookup can use a part of the request's name.
func hostKey(name string) string { return strings.TrimPrefix(name, "*") }

// hostKeys yields the keys that match a name, the most specific first, each
// with the number of labels that its wildcard stands for.
func hostKeys(name []byte) iter.Seq2[[]byte, int] {
	return func(yield func([]byte, int) bool) {
		if len(name) > 0 && !yield(name, 0) {
			return
		}
		labels := 0
		for i := 1; i < len(name); i++ {
			if name[i] == '.' {
				labels++
				if !yield(name[i:], labels) {
					return
				}
			}
		}
		yield(nil, 0)
	}
}

// Hostname returns the name in a Host header or SNI: in lower case, without the
// port and without a final dot. It reports false if authority is malformed.
// The result is a part of authority unless that has capitals.
func Hostname(authority []byte) (name []byte, ok bool) {
	name = authority
	if i := bytes.LastIndexByte(name, ':'); i >= 0 && name[len(name)-1] != ']' {
		if len(bytes.TrimLeft(name[i+1:], "0123456789")) > 0 {
			return nil, false
		}
		name = name[:i]
	}

	name = bytes.TrimSuffix(name, []byte("."))
	if len(name) > maxHost || (len(name) > 0 && (name[0] == '.' || name[len(name)-1] == '.')) {
		return nil, false
	}

	inner := name
	literal := len(name) > 2 && name[0] == '[' && name[len(name)-1] == ']'
	if literal {
		inner = name[1 : len(name)-1]
	}

	capitals := false
	for _, c := range inner {
		if !unreserved(c) && (c != ':' || !literal) {
			return nil, false
		}
		capitals = capitals || ('A' <= c && c <= 'Z')
	}

	if capitals {
		name = bytes.ToLower(name)
	}
	return name, true
}
