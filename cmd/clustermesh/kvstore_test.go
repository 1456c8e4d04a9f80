//go:build linux && !client

package main

import (
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
)

func TestKVStoreFlags(t *testing.T) {
	for args, want := range map[string]string{
		"--data-dir x --listen-client 127.0.0.1:1":                                             "[pki ca]",
		"--data-dir x --listen-client 127.0.0.1:1 --pki y":                                     "[cluster]",
		"--data-dir x --listen-client 127.0.0.1:1 --ca y":                                      "[cert key]",
		"--data-dir x --listen-client 127.0.0.1:1 --pki y --cluster z --ca y --cert y --key y": "[ca pki]",
		"init --ca x --ca-key y":                                                               `"endpoints"`,
	} {
		got := runCLI(t, nil, append([]string{"kvstore"}, strings.Fields(args)...)...)
		if got.code != cli.ExitUsage || !strings.Contains(got.err, want) {
			t.Errorf("%s: %d %s", args, got.code, got.err)
		}
	}
}
