package filter

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"causeway/internal/dev/testenv/bubble"
	"causeway/lb/routing"
)

// passWord is a hash of "pass word".
const passWord = "{SHA}2oguq15ANCGsJCWKX31fllwpyEk="

func TestBusyCPUsDelayOnlyUnverifiedPasswords(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var p passwords
		id := routing.ID{Name: "staff"}
		client := netip.MustParseAddr("192.0.2.1")
		check := func(when, user, password, want string) {
			t.Helper()
			began := time.Now()
			ok, err := p.verify(t.Context(), p.get(id), client, user, password)
			if got := fmt.Sprint(ok, err != nil, time.Since(began)); got != want {
				t.Errorf("%s: got admitted, failed and latency %s, want %s", when, got, want)
			}
		}
		p.set(id, &routing.Users{Hashes: map[string]string{"ann": passWord}})
		check("at first", "ann", "pass word", "true false 0s")
		check("an unknown user with the decoy's password", "bob", "pass word", "false false 0s")
		for range cap(p.cpus) {
			p.cpus <- struct{}{}
		}
		p.set(id, &routing.Users{Hashes: map[string]string{"ann": passWord}})
		check("a verified password", "ann", "pass word", "true false 0s")
		check("a wrong password", "ann", "guess", "false true 10s")
		check("an unknown user, who must wait just as long", "bob", "guess", "false true 10s")
		p.set(id, &routing.Users{Hashes: map[string]string{"ann": passWord, "bob": passWord}})
		check("after a change of the Secret", "ann", "pass word", "false true 10s")
	})
}
