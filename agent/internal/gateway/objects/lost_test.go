package objects

import (
	"os"
	"strings"
	"testing"
	"testing/synctest"

	"causeway/clustermesh/table/tabletest"
	"causeway/kvstore"
)

func TestApplyAfterATotalLossRemovesNothingUnasked(t *testing.T) {
	withStore(t, func(t *testing.T, store *kvstore.Memory) {
		shop := tabletest.Shop("east", 1, "10.96.0.1")
		other := strings.Replace(routeYAML, "{name: shop}", "{name: other}", 1)
		a := startAgent(t, store, always, shop)
		loseAll := func() {
			synctest.Wait()
			a.stop()
			store.Wipe()
			a = startAgentOn(t, a.cfg.File, store, always, shop)
		}
		a.expect("POST", "", bothYAML, "created")

		loseAll()
		a.expect("POST", "", other, "access controls of Gateway/infra/web, HTTPRoute/default/shop; nothing was changed")
		if entries, _ := store.List(t.Context(), ""); len(entries) > 0 {
			t.Errorf("the rejected file wrote %s", entries[0].Key)
		}
		a.expect("POST", "", bothYAML+"---\n"+other, "200")
		expectBackend(t, store, "valid")

		loseAll()
		a.expect("POST", "", bothYAML, "of HTTPRoute/default/other;")
		a.expect("DELETE", "?name=httproute/unknown", "", "404")
		a.expect("DELETE", "", other, "deleted [etcd has lost")
		a.expect("POST", "", bothYAML, "200")

		loseAll()
		a.expect("DELETE", "", bothYAML, "HTTPRoute/default/shop deleted []")
		a.expect("POST", "", other, "200")

		loseAll()
		if err := os.Truncate(a.cfg.File, 0); err != nil {
			t.Fatal(err)
		}
		a.expect("POST", "", other, "is damaged")
	})
}
