package benchgate

import (
	"math"
	"strings"
	"testing"
)

func TestOnlyRegressionsFail(t *testing.T) {
	rate := Gate{Recorded: 1.12, Target: 1.2, Tolerance: 0.1}
	cost := Gate{Recorded: 0.4, Target: 1.5, Tolerance: 0.25, LowerIsBetter: true}
	for _, c := range []struct {
		gate          Gate
		result        float64
		missed, fails bool
	}{
		{rate, 1.2, false, false},
		{rate, 1.01, true, false},
		{rate, 1.0, true, true},
		{rate, math.NaN(), true, true},
		{cost, 0.49, false, false},
		{cost, 0.51, false, true},
		{cost, 1.6, true, true},
		{Gate{Target: 1, LowerIsBetter: true}, 9, true, false},
		{Gate{}, 9, false, false},
	} {
		var out strings.Builder
		if err := c.gate.Check(&out, "the ratio", c.result); (err != nil) != c.fails || (out.Len() > 0) != c.missed {
			t.Errorf("%+v: printed %q, and returned %v", c, &out, err)
		}
	}
}
