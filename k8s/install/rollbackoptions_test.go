package install

import (
	"strings"
	"testing"
)

// Earlier releases reject the key, in the agents' configuration and in the options.
func TestConnectionLimitAppearsOnlyIfSet(t *testing.T) {
	for _, limit := range []int{0, 500_000} {
		o := Options{Limits: Limits{Backends: 1000, Connections: limit}}
		for _, text := range []string{o.settingsText("maps", true), jsonText(o)} {
			if strings.Contains(text, "connections") != (limit > 0) {
				t.Errorf("with the limit %d: %s", limit, text)
			}
		}
		if lost := o.rollbackLosses(); lost.Fatal() != (limit > 0) {
			t.Errorf("with the limit %d, a rollback loses %+v", limit, lost)
		}
	}
}

func TestHybridRoutingStopsARollback(t *testing.T) {
	for _, release := range []string{"", "causeway"} {
		for _, o := range []Options{{Routing: "hybrid"}, {Routing: "tunnel"}} {
			o.Release = release
			o.SetDefaults()
			if lost := o.rollbackLosses(); lost.Fatal() != (o.Routing == "hybrid") {
				t.Errorf("with routing %q and release %q, a rollback loses %+v", o.Routing, release, lost)
			}
		}
	}
}
