package main

import (
	"net"
	"net/http"
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/clitest"
	"causeway/observe/api"
	"causeway/observe/flow"
)

func TestHubbleFailsBeforeItServes(t *testing.T) {
	agent := func(o flow.Observer) string {
		mux := http.NewServeMux()
		api.HandleObserver(mux, o)
		return clitest.ServeAgent(t, mux)
	}
	on := agent(flow.NewStore(flow.StoreConfig{Node: "east/node1"}))
	off := agent(flow.Off("east/node1"))
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	for _, test := range []struct {
		args, want string
		code       int
	}{
		{"hubble --listen 192.0.2.1:4245 --socket " + on, "want a loopback IP", cli.ExitUsage},
		{"hubble --context east --context west", "single --context", cli.ExitUsage},
		{"hubble --listen " + taken.Addr().String() + " --socket " + on, "choose another port", cli.ExitFailed},
		{"hubble --listen 127.0.0.1:0 --socket " + off, "flows are turned off", cli.ExitFailed},
		{"certs issue --for etcd --socket " + on, "want xds or hubble", cli.ExitUsage},
	} {
		if got := runCLI(t, nil, strings.Fields(test.args)...); got.code != test.code || !strings.Contains(got.err, test.want) || got.out != "" {
			t.Errorf("%s: got %+v, want exit code %d and %q", test.args, got, test.code, test.want)
		}
	}
}
