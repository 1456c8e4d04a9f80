package objects

import (
	"context"
	"encoding/json"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"causeway/clustermesh/table/tabletest"
	"causeway/kvstore/durable"
	"causeway/kvstore/fake"
	"causeway/lb/routing"
)

func TestApplyAfterATotalLossRemovesNothingUnasked(t *testing.T) {
	withStore(t, func(t *testing.T, store *fake.Memory) {
		shop := tabletest.Shop("east", 1, "10.96.0.1")
		other := strings.Replace(routeYAML, "{name: shop}", "{name: other}", 1)
		a := startAgent(t, store, always, shop)
		loseAll := func(meanwhile func()) {
			synctest.Wait()
			a.stop()
			store.Wipe()
			meanwhile()
			a = startAgentOn(t, a.cfg.File, store, always, shop)
			time.Sleep(time.Second)
		}

		a.expect("POST", "", bothYAML, "created")
		loseAll(func() {
			joined := startAgent(t, store, always, shop)
			joined.expect("POST", "", other, "created")
		})
		a.expect("POST", "", bothYAML+"---\n"+other, "Gateway/infra/web unchanged")
		expectBackend(t, store, "valid")

		loseAll(func() {
			if err := os.Truncate(a.cfg.File, 0); err != nil {
				t.Fatal(err)
			}
		})
		a.expect("POST", "", other, "unchanged") // The node that joined has them too.
	})
}

func TestLostSecretsMustBeAppliedOrDeleted(t *testing.T) {
	const (
		password = "b3BlbnNlc2FtZQ=="
		first    = "{apiVersion: v1, kind: Secret, metadata: {name: first}, data: {key: " + password + "}}"
		second   = "{apiVersion: v1, kind: Secret, metadata: {name: second}, data: {key: " + password + "}}"
	)
	withStore(t, func(t *testing.T, store *fake.Memory) {
		a := startAgent(t, store, always)
		a.expect("POST", "", first+"\n---\n"+second, "created")
		a.stop()

		var saved durable.Copy
		data, _ := os.ReadFile(a.cfg.File)
		if err := json.Unmarshal(data, &saved); err != nil || len(saved.Values()) > 0 {
			t.Errorf("the file has %s: %v", data, err)
		}

		store.Wipe()
		a = startAgentOn(t, a.cfg.File, store, always)
		time.Sleep(time.Second)
		if got := a.Losses().Messages(); len(got) != 1 || !strings.Contains(got[0], "Secret/default/first, Secret/default/second") {
			t.Errorf("status has %q", got)
		}
		if rows, _ := store.List(t.Context(), routing.RowsPrefix); len(rows) > 0 {
			t.Errorf("the leader has written %s", rows[0].Key)
		}

		joined := startAgent(t, store, always)
		joined.expect("POST", "", gatewayYAML+"---\n"+first, "lost Secret/default/second, which")
		joined.expect("DELETE", "?name=secret/second", "", "deleted")
		joined.expect("POST", "", gatewayYAML+"---\n"+first, "200")
		if got := a.Losses(); len(got) > 0 {
			t.Errorf("status has %q", got)
		}

		a.stop()
		joined.stop()
		store.Wipe()
		if err := os.Remove(a.cfg.File); err != nil {
			t.Fatal(err)
		}
		startAgentOn(t, a.cfg.File, store, always).expect("POST", "", gatewayYAML, "have both lost the gateway objects")
	})
}

func TestANodeThatMissedAChangeDoesNotKeepItsRows(t *testing.T) {
	const secret = "{apiVersion: v1, kind: Secret, metadata: {name: users}, data: {key: b3BlbnNlc2FtZQ==}}"
	withStore(t, func(t *testing.T, store *fake.Memory) {
		takesRows := func(a *testAgent) bool {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			return a.AwaitTranslated(ctx)
		}

		shop := tabletest.Shop("east", 1, "10.96.0.1")
		current := startAgent(t, store, always, shop)
		stale := startAgent(t, store, always, shop)
		current.expect("POST", "", secret, "created")
		stale.stop()
		current.expect("POST", "", bothYAML, "created")
		current.stop()

		store.Wipe()
		current = startAgentOn(t, current.cfg.File, store, always, shop)
		expectBackend(t, store, "absent")

		for range 2 { // It must remember that through a restart.
			stale = startAgentOn(t, stale.cfg.File, store, always, shop)
			if !takesRows(stale) {
				t.Error("the node that missed the route keeps its rows")
			}
			expectBackend(t, store, "valid")
			stale.stop()
		}
		if takesRows(current) {
			t.Error("the other node gives up its rows, although its proxies have the Secret")
		}
	})
}
