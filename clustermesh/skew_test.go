package clustermesh

import (
	"testing"
	"time"

	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
)

func TestLateHeartbeatsAreNoClockSkew(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		time.Sleep(30 * 365 * 24 * time.Hour) // to a plausible date
		f := new(Follower)
		receive := func(age time.Duration) {
			beat := identity.EncodeHeartbeat(identity.Heartbeat{At: time.Now().Add(-age), Node: "node1"})
			if err := f.acceptHeartbeat(identity.HeartbeatKey, beat); err != nil {
				t.Fatal(err)
			}
		}
		for age := time.Minute; age >= 0; age -= heartbeatInterval {
			receive(age)
			if f.ahead != 0 {
				t.Fatalf("a backlog counts as a skew of %s", f.ahead)
			}
		}
		for range 2 {
			time.Sleep(heartbeatInterval)
			receive(time.Minute)
		}
		if f.ahead != -time.Minute {
			t.Errorf("a clock that is a minute behind has a skew of %s", f.ahead)
		}
	})
}
