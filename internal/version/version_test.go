package version

import (
	"errors"
	"strings"
	"testing"
)

func TestCheck(t *testing.T) {
	for _, v := range []string{Previous, Previous + "-dev", Number, Development, "1.0.0"} {
		if err := Check("cluster east", v); err != nil {
			t.Errorf("%q is rejected: %v", v, err)
		}
	}

	for v, runs := range map[string]string{
		"0.5.9":     "runs 0.5.9,",
		"0.4.0-dev": "runs 0.4.0-dev,",
		"":          "runs a version before " + Previous,
		"\x1b[2J":   "runs a version before " + Previous,
	} {
		err := Check("cluster east", v)
		if !errors.Is(err, ErrUnsupported) {
			t.Fatalf("%q: got %v, want ErrUnsupported", v, err)
		}
		for _, want := range []string{"cluster east " + runs, "install " + Previous + " there first"} {
			if !strings.Contains(err.Error(), want) {
				t.Errorf("%q: %q lacks %q", v, err, want)
			}
		}
	}
}
