package match

import (
	"bytes"
	"regexp"
	"strings"

	"causeway/lb/routing"
)

// EditPath appends the edited form of a path that e has matched to an empty
// buffer. It reports false if the result is ambiguous. For a Prefix edit, path may
// be [Request.Unmerged].
func (e *Entry) EditPath(out, path []byte, edit *routing.PathEdit) ([]byte, bool) {
	ok := true
	switch {
	case edit.Pattern != "":
		out, ok = replaceAll(out, path, e.Rule.Route.rewrite(edit.Pattern), edit.Value)
	case edit.Prefix && (e.kind == byString || e.Rule.Route.Ordered):
		out, ok = e.swapPrefix(out, path, edit.Value)
	case edit.Prefix:
		out = append(append(out, strings.TrimSuffix(edit.Value, "/")...), path[unmergedLength(path, len(e.path)):]...)
	case edit.Captures:
		out, ok = expand(out, edit.Value, e.Captures(path))
	default:
		out = append(out, edit.Value...)
	}
	if !ok {
		return nil, false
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
		if !isReference(template[i:]) {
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
	return out, staysInside(out)
}

func staysInside(target []byte) bool {
	path, _, _ := bytes.Cut(target, []byte("?"))
	return !Climbs(path)
}

// swapPrefix replaces the bytes that have matched, as Envoy's prefix_rewrite does.
// It reports false if that forms a ".." segment.
func (e *Entry) swapPrefix(out, path []byte, value string) ([]byte, bool) {
	out = append(out, value...)
	if e.kind != byPattern {
		out = append(out, path[unmergedLength(path, e.PrefixLength()):]...)
	}
	return out, staysInside(out)
}

// maxGrowth limits how many bytes a pattern's replacements add to a path.
const maxGrowth = 16 << 10

// replaceAll replaces each match of a pattern, with $0 to $9 expanded. It reports
// false if that forms a ".." segment or makes the path too long.
func replaceAll(out, path []byte, pattern *regexp.Regexp, template string) ([]byte, bool) {
	done := 0
	for _, at := range pattern.FindAllSubmatchIndex(path, -1) {
		out = append(out, path[done:at[0]]...)
		done = at[1]
		for i := 0; i < len(template); i++ {
			if !isReference(template[i:]) {
				out = append(out, template[i])
				continue
			}
			i++
			if n := 2 * int(template[i]-'0'); n < len(at) && at[n] >= 0 {
				out = append(out, path[at[n]:at[n+1]]...)
			}
			if len(out) > len(path)+maxGrowth {
				break
			}
		}

		if len(out) > len(path)+maxGrowth {
			return nil, false
		}
	}

	out = append(out, path[done:]...)
	return out, staysInside(out)
}

// isReference reports whether text starts with $0 to $9.
func isReference(text string) bool {
	return len(text) > 1 && text[0] == '$' && '0' <= text[1] && text[1] <= '9'
}

func (r *Route) compileRewrites() {
	add := func(edit *routing.PathEdit) {
		if edit == nil || edit.Pattern == "" {
			return
		}
		if r.rewrites == nil {
			r.rewrites = map[string]*regexp.Regexp{}
		}
		r.rewrites[edit.Pattern] = r.rewrite(edit.Pattern)
	}
	for f := range r.AllFilters() {
		if f.Rewrite != nil {
			add(f.Rewrite.Path)
		} else if f.Redirect != nil {
			add(f.Redirect.Path)
		}
	}
}

// rewrite returns the compiled form of a PathEdit.Pattern.
func (r *Route) rewrite(pattern string) *regexp.Regexp {
	if re := r.rewrites[pattern]; re != nil {
		return re
	}
	return expression(pattern)
}
