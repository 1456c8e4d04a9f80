package policy

import (
	"fmt"
	"path"
	"slices"
	"strings"
)

// Pattern matches DNS names. "*" matches any characters within a label, a
// leading "**." one or more labels, and "*" alone every name.
type Pattern string

// ParsePattern validates a pattern and returns it in lower case, without a
// trailing dot.
func ParsePattern(text string) (Pattern, error) {
	p := canonical(text)
	for label := range strings.SplitSeq(p, ".") {
		if label == "" || len(p) > 255 || strings.Trim(label, "abcdefghijklmnopqrstuvwxyz0123456789-_*") != "" {
			return "", fmt.Errorf(`%.80q is not a DNS name: want up to 255 letters, digits, "-", "_" and "*", with dots between labels`, text)
		}
	}
	return Pattern(p), nil
}

// ProxiesDNS reports whether the proxy sees some of the pod's DNS responses.
func (s *Set) ProxiesDNS() bool {
	return slices.ContainsFunc(s.Matches, func(m Match) bool { return m.Effect.Flags&flagDNS != 0 })
}

func canonical(name string) string { return strings.ToLower(strings.TrimSuffix(name, ".")) }

// Matches reports whether name matches the pattern.
func (p Pattern) Matches(name string) bool {
	if p == "*" || p == "**" {
		return true
	}
	name = canonical(name)
	if strings.ContainsAny(name, `\/`) {
		return false // An escaped dot does not end a label, so the name is in a different zone.
	}
	rest, deep := strings.CutPrefix(string(p), "**.")
	for {
		i := strings.LastIndexByte(rest, '.')
		j := strings.LastIndexByte(name, '.')
		if like, _ := path.Match(rest[i+1:], name[j+1:]); !like {
			return false
		}
		if i < 0 || j < 0 {
			return i < 0 && deep == (j >= 0)
		}
		rest = rest[:i]
		name = name[:j]
	}
}
