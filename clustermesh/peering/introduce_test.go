package peering

import (
	"context"
	"errors"
	"strings"
	"testing"

	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
)

func TestThirdClusterIsIntroduced(t *testing.T) {
	west := newEtcdCluster(t, "west", 2)
	east := newEtcdCluster(t, "east", 1)
	north := newEtcdCluster(t, "north", 3)
	east.mustConnect(west)
	e, err := north.connect(west.token(tokens.Options{}), ConnectOptions{})
	if err != nil {
		t.Fatalf("%v\n%s", err, e)
	}
	for _, line := range []string{
		"plan west: peers of west that will be connected next: east", "done west: connected with west",
		"done east: connected with east (ID 1)",
	} {
		if !strings.Contains(e.String(), line) {
			t.Errorf("no %q in\n%s", line, e)
		}
	}
	all := []*cluster{west, east, north}
	for _, a := range all {
		for _, b := range all {
			if a != b && a.state(b.Self.Cluster) != records.Connected {
				t.Errorf("%s says that %s is %q", a.Self.Cluster, b.Self.Cluster, a.state(b.Self.Cluster))
			}
		}
		if len(a.readers()) != 2 || string(a.Ring().Keys[0]) != string(west.Ring().Keys[0]) {
			t.Errorf("%s has users %q, and the mesh's keys or not", a.Self.Cluster, a.readers())
		}
	}
	tokens, err := east.Tokens(t.Context())
	if err != nil || len(tokens) != 1 || tokens[0].For != "north" || tokens[0].UsedBy != "north" {
		t.Errorf("east's tokens: %+v, %v", tokens, err)
	}
}

func TestIsolated(t *testing.T) {
	for name, tc := range map[string]struct {
		token  tokens.Options
		option ConnectOptions
		// why is the notice if one side has asked for introductions.
		why string
	}{
		"by the token":  {token: tokens.Options{Isolated: true}, why: "the token of west does not allow that"},
		"by the joiner": {option: ConnectOptions{Isolated: true}, why: "only the token of west allows that"},
		"by both":       {token: tokens.Options{Isolated: true}, option: ConnectOptions{Isolated: true}},
	} {
		t.Run(name, func(t *testing.T) {
			west := newCluster(t, "west", 2)
			east := newCluster(t, "east", 1)
			north := newCluster(t, "north", 3)
			east.mustConnect(west)
			e, err := north.connect(west.token(tc.token), tc.option)
			if err != nil {
				t.Fatal(err)
			}
			if north.state("east") != "" || east.state("north") != "" {
				t.Error("joined with west's peer")
			}
			if !strings.Contains(e.String(), "peers of west that will not be connected, because a connection lacks --introduce: east") {
				t.Errorf("not told:\n%s", e)
			}
			if said := e.String(); !strings.Contains(said, tc.why) || strings.Contains(said, "must pass") != (tc.why != "") {
				t.Errorf("want the notice %q in:\n%s", tc.why, e)
			}
			// It is not introduced on request either, nor to clusters that join later.
			err = north.client.Call(t.Context(), north.peer("west"), func(l *rpc.Link) error {
				return second(l.Introduce(t.Context(), &rpc.IntroduceRequest{To: "east"}))
			})
			wantError(t, err, "cannot introduce cluster east")
			south := newCluster(t, "south", 4)
			south.mustConnect(west)
			if south.state("north") != "" || south.state("east") != records.Connected {
				t.Errorf("south says that north is %q and east %q", south.state("north"), south.state("east"))
			}
		})
	}
}

func TestOpenTokenOfAnEarlierReleaseIntroducesNobody(t *testing.T) {
	west := newCluster(t, "west", 2)
	east := newCluster(t, "east", 1)
	north := newCluster(t, "north", 3)
	east.mustConnect(west)

	token := west.token(tokens.Options{})
	parsed := mustGet[tokens.Token](t)(tokens.Parse(token))
	must(t, west.Store.Put(t.Context(), tokens.Key(parsed.ID), records.Encode(tokens.RecordOf(parsed))))

	mustGet[*events](t)(north.connect(token, ConnectOptions{}))
	if north.state("east") != "" || !west.peer("north").Isolated || !north.peer("west").Isolated {
		t.Error("the connection introduces")
	}
}

func TestFailedIntroductionUndoesNothingElse(t *testing.T) {
	west := newCluster(t, "west", 2)
	east := newCluster(t, "east", 1)
	north := newCluster(t, "north", 3)
	east.mustConnect(west)
	north.setVerify(func(_ context.Context, p records.Peer) error {
		if p.Name() == "east" {
			return errSilent
		}
		return nil
	})
	_, err := north.connect(west.token(tokens.Options{}), ConnectOptions{})
	wantError(t, err, "connected with west, but not with east: ", "no echo came back", "again with a token from east")
	if north.state("west") != records.Connected || north.state("east") != "" || east.state("north") != "" {
		t.Errorf("north says west is %q and east %q, east says north is %q",
			north.state("west"), north.state("east"), east.state("north"))
	}
	north.setVerify(nil)
	north.mustConnect(east) // as the error advises
}

// A peer cannot request introductions that it is not entitled to.
func TestIntroductionsAreForPeers(t *testing.T) {
	west := newCluster(t, "west", 2)
	east := newCluster(t, "east", 1)
	north := newCluster(t, "north", 3)
	east.mustConnect(west)
	for _, to := range []string{"north", "east", "west", "../x", ""} {
		err := east.client.Call(t.Context(), east.peer("west"), func(l *rpc.Link) error {
			return second(l.Introduce(t.Context(), &rpc.IntroduceRequest{To: to}))
		})
		if err == nil {
			t.Errorf("introduced to %q", to)
		}
	}
	for _, cluster := range []string{"east", "west", "../x", ""} {
		err := east.client.Call(t.Context(), east.peer("west"), func(l *rpc.Link) error {
			return second(l.Invite(t.Context(), &rpc.InviteRequest{Cluster: cluster}))
		})
		if err == nil {
			t.Errorf("invited %q", cluster)
		}
	}
	// A token for one cluster is invalid for any other.
	var text string
	must(t, east.client.Call(t.Context(), east.peer("west"), func(l *rpc.Link) error {
		resp, err := l.Invite(t.Context(), &rpc.InviteRequest{Cluster: "south"})
		text = resp.GetToken()
		return err
	}))
	_, err := north.connect(text, ConnectOptions{})
	wantError(t, err, "the token is only valid for cluster south")
	if errors.Is(err, records.ErrLeft) || north.state("west") != "" {
		t.Error("north is connected")
	}
}
