//go:build linux

package server

import (
	"strings"
	"testing"
)

func TestMembersConfig(t *testing.T) {
	good := map[string]string{"a": "h:1"}
	for want, m := range map[string]MembersConfig{
		"no members are listed": {ListenPeer: "127.0.0.1:1"},
		"is not among":          {Initial: map[string]string{"b": "h:1"}, Token: "t", ListenPeer: "127.0.0.1:1"},
		"--initial-cluster-tok": {Initial: good, ListenPeer: "127.0.0.1:1"},
		"--listen-peer":         {Initial: good, Token: "t", ListenPeer: "127.0.0.1"},
	} {
		if err := m.check("a"); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	for text, want := range map[string]string{
		"a": "NAME=host:port", "=h:1": "NAME=host:port", "a=h": "at \"h\"", "a=h:1,a=i:1": "twice", "": "NAME=host:port",
	} {
		if _, err := ParseMembers(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
	if got, err := ParseMembers("a=h:1, b=[::1]:2"); err != nil || len(got) != 2 || got["b"] != "[::1]:2" {
		t.Errorf("got %v, %v", got, err)
	}
}
