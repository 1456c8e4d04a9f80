package match

import (
	"bytes"
	"strings"

	"causeway/internal/routing"
)

// EditPath appends the edited form of a path that e has matched to an empty
// buffer. It reports false if the result is ambiguous.
func (e *Entry) EditPath(out, path []byte, edit *routing.PathEdit) ([]byte, bool) {
	switch {
	case edit.Prefix:
		out = append(append(out, strings.TrimSuffix(edit.Value, "/")...), path[e.PrefixLength():]...)
	case edit.Captures:
		var ok bool
		if out, ok = expand(out, edit.Value, e.Captures(path)); !ok {
			return nil, false
		}
	default:
		out = append(out, edit.Value...)
	}
	if len(out) == 0 || out[0] != '/' {
		out = append([]byte{'/'}, out...)
	}
	return out, true
}

// expand replaces $1 to $9. It reports false if a group forms a ".." segment, as
// "/app../x" does under "/app(.*)" and "/static/$1".
func expand(out []byte, template string, groups [][]byte) ([]byte, bool) {
	for i := 0; i < len(template); i++ {
		if template[i] != '$' || i+1 == len(template) || template[i+1] < '0' || template[i+1] > '9' {
			out = append(out, template[i])
			continue
		}
		i++
		if n := int(template[i] - '0'); n < len(groups) {
			group := groups[n]
			if bytes.HasSuffix(out, []byte("/")) {
				group = bytes.TrimPrefix(group, []byte("/"))
			}
			out = append(out, group...)
		}
	}
	path, _, _ := bytes.Cut(out, []byte("?"))
	return out, !Climbs(path)
}
