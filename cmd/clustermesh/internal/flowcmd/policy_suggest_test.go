package flowcmd

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"causeway/cmd/clustermesh/internal/clitest"
)

func TestPolicySuggestKeepsFlowsWhenWatchEnds(t *testing.T) {
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	for _, c := range []struct {
		duration time.Duration
		end      func(context.Context) error
		early    bool
	}{
		{time.Millisecond, func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }, false},
		{time.Hour, func(context.Context) error { return errors.New("connection reset") }, true},
		{time.Hour, func(ctx context.Context) error { interrupt(); return ctx.Err() }, false},
	} {
		o := suggestOptions{duration: c.duration}
		o.Namespace = "shop"
		o.Cluster = "east"
		o.Kind = "NetworkPolicy"
		collector, err := o.observe(ctx, clitest.FakeObserver{End: c.end})
		if err != nil {
			t.Fatal(err)
		}
		s, err := collector.Suggest()
		text := string(s.YAML)
		if err != nil || !strings.Contains(text, "port: 443") || !strings.Contains(text, "port: 81") ||
			strings.Contains(text, "the watch ended early: connection reset") != c.early {
			t.Errorf("error %v:\n%s", err, text)
		}
	}
}
