package main

import (
	"fmt"
	"io"
	"strings"
	"testing"
)

func TestGateAppliesToTheMedianRatio(t *testing.T) {
	for middle, passes := range map[float64]bool{9.1: false, 9.4: true} {
		rounds := []float64{30, middle, 1}
		var out strings.Builder
		err := comparisons["vxlan"].run(&out, 3, func(string) ([]byte, error) {
			defer func() { rounds = rounds[1:] }()
			return fmt.Appendf(nil, "BenchmarkThroughput/causeway-2 1 5 ns/op %v causeway 10 plain-vxlan\n", rounds[0]), nil
		})
		if want := fmt.Sprintf("ratio %.2f", middle/10); (err == nil) != passes || !strings.Contains(out.String(), want) {
			t.Errorf("want %s, got %v:\n%s", want, err, &out)
		}
	}
}

func TestSkippedBenchmarkFails(t *testing.T) {
	if comparisons["connect"].run(io.Discard, 1, func(string) ([]byte, error) { return []byte("PASS\n"), nil }) == nil {
		t.Error("a benchmark without a result passed")
	}
}
