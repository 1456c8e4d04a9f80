package peerings

import (
	"log/slog"
	"strings"
	"testing"

	"k8s.io/client-go/tools/cache"
)

func TestPeeringWithAnUnknownFieldIsFrozen(t *testing.T) {
	c := &Client{cache: cache.NewStore(cache.MetaNamespaceKeyFunc), log: slog.New(slog.DiscardHandler)}
	put := func(name, field string) {
		err := c.cache.Add(&object{Object: map[string]any{
			"metadata": map[string]any{"name": name}, "spec": map[string]any{field: []any{"shop"}},
		}})
		if err != nil {
			t.Fatal(err)
		}
	}

	put("north", "export")
	put("west", "exports")
	if got := c.Frozen(); len(got) != 1 || !strings.Contains(got[0], "Peering west") || !strings.Contains(got[0], "exports") {
		t.Errorf("with a misspelled field, got %q", got)
	}

	put("west", "export")
	if got := c.Frozen(); len(got) > 0 {
		t.Errorf("after the fix, got %q", got)
	}
}
