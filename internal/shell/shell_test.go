package shell

import "testing"

func TestQuote(t *testing.T) {
	for word, want := range map[string]string{
		"":                   "''",
		"arn:aws:eks/east-1": "arn:aws:eks/east-1",
		"two words":          "'two words'",
		"line\n":             "'line\n'",
		"it's $HOME":         `'it'\''s $HOME'`,
	} {
		if got := Quote(word); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
