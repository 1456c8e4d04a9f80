package storehosts

import (
	"context"
	"net"
	"strings"
	"syscall"
	"testing"
)

func TestUnreachableEtcdIsNotBlamedOnItsCertificate(t *testing.T) {
	stores := &Checker{Dial: func(context.Context, string) (net.Conn, error) {
		return nil, syscall.ECONNREFUSED
	}}
	got, err := stores.ServedByEtcd(t.Context(), []string{"https://192.0.2.1:2379"})
	if len(got) > 0 || err == nil || !strings.Contains(err.Error(), "check that etcd runs") {
		t.Errorf("peers are sent to %v: %v", got, err)
	}
}
