package locate

import (
	"strings"
	"testing"
)

func TestMoved(t *testing.T) {
	// An endpoint is a letter.
	for _, c := range []struct{ about, recorded, advertised, responsive, want string }{
		{"nothing has moved", "abc", "cba", "abc", "abc"},
		{"one has moved", "abc", "abd", "abd", "abd"},
		{"all have moved", "abc", "def", "def", "def"},
		{"one is nowhere yet", "abc", "ab", "ab", "abc"},
		{"one restarts, and another has moved", "abc", "abd", "bd", "bda"},
		{"another node tells another list", "ab", "cd", "abcd", "ab"},
		{"what works is kept", "ab", "c", "ac", "ac"},
		{"an address that is not the peer's", "a", "x", "", "a"},
		{"one is told twice", "a", "bb", "b", "b"},
		{"more than a record holds", "abcdefgh", "ijk", "abcdefgijk", "abcdefgi"},
	} {
		got := updatedEndpoints(strings.Split(c.recorded, ""), strings.Split(c.advertised, ""), func(at string) bool {
			return strings.Contains(c.responsive, at)
		})
		if strings.Join(got, "") != c.want {
			t.Errorf("%s: the record has %q, want %q", c.about, got, c.want)
		}
	}
}
