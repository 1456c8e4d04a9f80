package etcd

import (
	"log/slog"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// Several requests are in flight during a wipe. Only the first response may start a
// new generation.
func TestWipeIsNoticedOnce(t *testing.T) {
	restored := 0
	c := newConnTracker(func() string { return "etcd" }, func() string { return "user" }, slog.New(slog.DiscardHandler),
		func() { restored++ })
	c.recordLinearizable(c.lastPosition(), &pb.ResponseHeader{ClusterId: 1, RaftTerm: 2, Revision: 22})
	first := c.lastPosition()
	second := c.lastPosition()
	old := c.currentGeneration()
	c.recordLinearizable(first, &pb.ResponseHeader{ClusterId: 1, RaftTerm: 2, Revision: 1})
	select {
	case <-old:
	default:
		t.Fatal("the wipe went unnoticed")
	}
	wiped := c.currentGeneration()
	c.recordLinearizable(second, &pb.ResponseHeader{ClusterId: 1, RaftTerm: 2, Revision: 1})
	if c.currentGeneration() != wiped || restored != 2 { // on the first connection, and after the wipe
		t.Errorf("the wipe was noticed again; restored was called %d times", restored)
	}
	c.recordLinearizable(c.lastPosition(), &pb.ResponseHeader{ClusterId: 1, RaftTerm: 1, Revision: 1})
	if c.currentGeneration() == wiped {
		t.Error("the second wipe went unnoticed")
	}
}
