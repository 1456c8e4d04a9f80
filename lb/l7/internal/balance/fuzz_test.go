package balance

import (
	"slices"
	"strings"
	"testing"
)

// FuzzHabitKeys checks that the values and the order of a request's parameters do not matter, so
// that they cannot fill the table of habits.
func FuzzHabitKeys(f *testing.F) {
	for _, target := range []string{"/pods/42/log?watch=true&limit=5", "/a/0123abcd-ef/?_1=2&&b", "*", "?="} {
		f.Add(target)
	}

	f.Fuzz(func(t *testing.T, target string) {
		path, query, _ := strings.Cut(target, "?")

		var parameters []string
		for _, parameter := range slices.Backward(strings.Split(query, "&")) {
			name, _, _ := strings.Cut(parameter, "=")
			parameters = append(parameters, name+"=other")
		}
		similar := path + "?" + strings.Join(parameters, "&")

		first := Query{Request: get(target)}
		second := Query{Request: get(similar)}
		if first.habitKeys() != second.habitKeys() {
			t.Errorf("%q and %q have different keys", target, similar)
		}
	})
}
