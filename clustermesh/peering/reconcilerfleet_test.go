package peering

import (
	"bytes"
	"testing"

	"causeway/clustermesh/peering/declaration"
)

func (c *declaring) redeclare(peer string, change func(*declaration.Declaration)) {
	c.declared.mu.Lock()
	defer c.declared.mu.Unlock()
	d := c.declared.all[peer]
	change(&d)
	c.declared.all[peer] = d
}

func TestIntroductionsOfDeclaredPeers(t *testing.T) {
	ctx := t.Context()
	hub := newDeclaring(t, "hub", 1)
	east := newDeclaring(t, "east", 2)
	west := newDeclaring(t, "west", 3)
	declareBoth(hub, east)
	declareBoth(hub, west)
	converge(t, hub, east, west)
	inEast := Introductions{east.holder}
	inWest := Introductions{west.holder}

	hub.redeclare("east", func(d *declaration.Declaration) { d.Introduce = true })
	_, err := inWest.From(ctx, "hub")
	wantError(t, err, "spec.introduce")
	if all, err := inEast.From(ctx, "hub"); err != nil || len(all) > 0 {
		t.Fatalf("without consent for west, east learns of %d clusters: %v", len(all), err)
	}

	hub.redeclare("west", func(d *declaration.Declaration) {
		d.Introduce = true
		d.Labels = map[string]string{"area": "eu"}
	})
	for c, peer := range map[*declaring]string{east: "west", west: "east"} {
		in := Introductions{c.holder}
		all, err := in.From(ctx, "hub")
		if err != nil || len(all) != 1 || all[0].Peer != peer || in.CheckNew(ctx, peer) != nil {
			t.Fatalf("%s learns of %d clusters: %v", c.Self.Cluster, len(all), err)
		}
		c.redeclare(peer, func(d *declaration.Declaration) { *d = all[0] })
	}
	converge(t, hub, east, west)
	if got := east.peer("west").Labels; got != "area=eu" {
		t.Errorf("west has the labels %q", got)
	}
	hub.stopHolder()
	east.want("west", declaration.ReasonConnected, "")

	// A deletion is a decision, also for a cluster that has never connected.
	east.redeclare("north", func(d *declaration.Declaration) {
		d.Peer = "north"
		d.Introduced = true
	})
	east.round()
	for _, peer := range []string{"west", "north"} {
		east.undeclare(peer)
		wantError(t, inEast.CheckNew(ctx, peer), "was deleted")
		east.round()
		wantError(t, inEast.CheckNew(ctx, peer), "peers forget "+peer)
		mustGet[string](t)(east.holder.Decisions.Forget(ctx, peer))
		if err := inEast.CheckNew(ctx, peer); err != nil {
			t.Errorf("after peers forget: %v", err)
		}
	}

	sealed := inEast.Seal("west", []byte(testSecret))
	_, elsewhere := inWest.Unseal("west", sealed)
	_, renamed := inEast.Unseal("north", sealed)
	if got, _ := inEast.Unseal("west", sealed); string(got) != testSecret || bytes.Contains(sealed, got) ||
		elsewhere == nil || renamed == nil {
		t.Errorf("unsealing gives %q, in another cluster %v, for another peer %v", got, elsewhere, renamed)
	}
}
