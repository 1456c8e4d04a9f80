package intent

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"reflect"
	"testing"
	"time"

	"causeway/internal/scope"
)

func randomIntent(r *rand.Rand) Intent {
	a, _ := scope.Only("a")
	b, _ := scope.Only("a", "b")
	sets := []scope.Namespaces{{}, a, b, scope.None()}
	user := fmt.Sprint("user", r.IntN(2))
	link := Link{State: []State{Active, Ended, Disconnected}[r.IntN(3)], Connection: user, User: user}
	return Intent{
		Peer:   "west",
		Export: Decision[scope.Namespaces]{sets[r.IntN(4)], r.Int64N(3)},
		Import: Decision[scope.Namespaces]{sets[r.IntN(4)], r.Int64N(3)},
		Relay:  Decision[*bool]{[]*bool{nil, new(true), new(false)}[r.IntN(3)], r.Int64N(3)},
		Link:   Decision[Link]{link, r.Int64N(3)},
	}
}

func TestCopiesMergeInAnyOrder(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 0))
	for range 2000 {
		a := randomIntent(r)
		b := randomIntent(r)
		c := randomIntent(r)
		all := a.Merge(b).Merge(c)
		var stored Intent
		text, _ := json.Marshal(c.Merge(a).Merge(b.Merge(a)))
		if err := json.Unmarshal(text, &stored); err != nil || !reflect.DeepEqual(all, stored) || !all.Covers(b) {
			t.Fatalf("one order gives %+v, and another %s: %v", all, text, err)
		}
	}
}

func TestStaleCopyUndoesNoDecision(t *testing.T) {
	now := time.Now()
	var stale Intent
	stale.Link.Set(Link{State: Active, Connection: "a"}, now)
	stale.Export.Set(scope.Namespaces{}, now)
	current := stale
	behind := now.Add(-time.Hour) // the clock of the node that runs these commands
	current.Export.Set(scope.None(), behind)
	current.Link.Set(current.Link.Value.In(Disconnected), behind)

	stale.Import.Set(scope.None(), now.Add(time.Hour))
	stale.Link.Amend(Link{State: Active, Connection: "a", User: "b"})
	got := stale.Merge(current)
	if got.Scope().String() != "export none; import none" || !got.Link.Value.Rejects("a") {
		t.Errorf("got %+v", got)
	}
}
