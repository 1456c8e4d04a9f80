package peers

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"causeway/identity/pki"
	"causeway/kvstore/fake"
)

type withCA struct {
	Peering
	ca *pki.Authority
}

func (w withCA) Authority(context.Context) (*pki.Authority, error) { return w.ca, nil }

func TestClockThatWasAheadDoesNotLockOut(t *testing.T) {
	const skew = 1700 * time.Hour
	dir := t.TempDir()
	start := time.Now()
	store := fake.NewMemory()
	defer store.Close()
	ca, err := pki.Ensure(dir, "east", []string{"127.0.0.1"}, start)
	if err != nil {
		t.Fatal(err)
	}
	node := start
	etcd := start
	c := &Certs{cfg: Config{
		CAFile: filepath.Join(dir, "ca.crt"), CertFile: filepath.Join(dir, "agent.crt"),
		KeyFile: filepath.Join(dir, "agent.key"), Peering: withCA{ca: ca},
		Channels: NewChannels(&Channel{Cluster: "east", Local: true, Store: store}),
		Now:      func() time.Time { return node }, Log: slog.New(slog.DiscardHandler),
		TryCert: func(_ context.Context, pair pki.Pair) error {
			if cert, _ := pki.ParseCert(pair.Cert); !pki.ValidAt(cert, etcd) {
				return errors.New("tls: expired certificate")
			}
			return nil
		},
	}}
	for _, step := range []struct {
		name       string
		node, etcd time.Duration
		problem    string
	}{
		{"the node is ahead", skew, 0, "check the clocks"},
		{"the node is corrected", 0, 0, ""},
		{"all clocks are ahead", skew, skew, ""},
		{"all clocks are corrected", 0, 0, ""},
		{"the node is behind", -skew, 0, "this node's clock reads"},
		{"the node is corrected again", 0, 0, ""},
	} {
		node, etcd = start.Add(step.node), start.Add(step.etcd)
		_ = c.renewOwn(t.Context(), false)
		if cert, err := readCert(c.cfg.CertFile); err != nil || !pki.ValidAt(cert, etcd) {
			t.Errorf("%s: etcd rejects the certificate (%v)", step.name, err)
		}
		if got := strings.Join(c.Problems().Messages(), "; "); !strings.Contains(got, step.problem) || (step.problem == "" && got != "") {
			t.Errorf("%s: the problems are %q, want %q", step.name, got, step.problem)
		}
	}
}
