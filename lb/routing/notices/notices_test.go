package notices

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"causeway/internal/dev/testenv/bubble"
	"causeway/kvstore/fake"
)

func TestAgentsGetTheLeadersMessages(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		etcd := fake.NewMemory()
		reader := Reader{Topic: GatewayObjects}
		go reader.Run(ctx, etcd)

		// Each leader is new, and does not know what its predecessor wrote.
		for _, test := range []struct{ set, want []string }{
			{[]string{"a"}, []string{"a"}},
			{strings.Fields("a b c d e f g"), []string{"a", "b", "c", "d", "e", "2 more gateway objects are affected"}},
			{nil, nil},
		} {
			writer := NewWriter(GatewayObjects)
			go writer.Run(ctx, etcd, slog.New(slog.DiscardHandler))
			writer.Set(test.set)
			synctest.Wait()
			if got := reader.Problems().Messages(); !slices.Equal(got, test.want) {
				t.Errorf("got %q, want %q", got, test.want)
			}
		}
	})
}
