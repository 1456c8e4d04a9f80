package table

import (
	"errors"
	"testing"
	"time"

	"causeway/internal/dev/testenv/bubble"
)

// A pod's gossip may overtake the node entry with its new CIDR. Status must not
// report that rejection forever.
func TestRefusedMessagesAreForgotten(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := NewRefusals()
		r.Add("west", "stored", errors.New("in the store"))
		for _, key := range []string{"again", "once", "stored"} {
			r.AddMessage("west", key, errors.New("by gossip"))
		}
		for _, want := range []string{
			"again by gossip; once by gossip; stored in the store; ",
			"again by gossip; stored in the store; ",
		} {
			time.Sleep(messageTTL * 2 / 3)
			r.AddMessage("west", "again", errors.New("by gossip"))
			got := ""
			for _, refusal := range r.List() {
				got += refusal.Key + " " + refusal.Reason + "; "
			}
			if got != want {
				t.Errorf("refused: %s\nwant: %s", got, want)
			}
		}
		if n := r.Total("west"); n != 4 {
			t.Errorf("%d refusals are counted, want 4", n)
		}
	})
}
