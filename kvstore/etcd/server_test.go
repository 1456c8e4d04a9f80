//go:build linux

package etcd_test

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"testing"

	"go.uber.org/goleak"

	"causeway/internal/dev/testenv/port"
	"causeway/kvstore/etcd"
	"causeway/kvstore/server"
)

func TestMain(m *testing.M) {
	if config := os.Getenv(etcd.ServerEnv); config != "" {
		os.Exit(serverMain(config))
	}
	goleak.VerifyTestMain(m)
}

func serverMain(config string) int {
	var p etcd.ProcessConfig
	if err := json.Unmarshal([]byte(config), &p); err != nil {
		fmt.Println(err)
		return 2
	}
	cfg := server.Config{
		DataDir: p.DataDir, ListenClient: p.ListenClient, CAFile: p.CAFile, CertFile: p.CertFile, KeyFile: p.KeyFile,
		Name: p.Name, Members: server.MembersConfig(p.Members), ListenHealth: p.ListenHealth, QuotaBytes: p.QuotaBytes,
		UnsafeNoFsync: true, LogLevel: cmp.Or(p.LogLevel, "error"),
		Limited: func(user string) bool { return strings.HasPrefix(user, "peer-") }, Confinement: etcd.OwnKeys{},
	}
	if p.Filtered {
		cfg.Filter = etcd.WordFilter{}
	}
	if p.Root.CertFile != "" {
		cfg.Root = func(members []string) (etcd.Config, error) {
			return etcd.Config{
				Endpoints: members, CAFile: p.CAFile, CertFile: p.Root.CertFile, KeyFile: p.Root.KeyFile,
			}, nil
		}
	}
	if p.RosterFile != "" {
		cfg.Roster = func(context.Context) (r etcd.Roster, err error) {
			text, err := os.ReadFile(p.RosterFile)
			return r, errors.Join(err, json.Unmarshal(text, &r))
		}
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	cfg.Ready = func(net.Addr) { fmt.Println("ready") }
	if err := server.Serve(ctx, cfg); err != nil {
		fmt.Println(err)
		return 1
	}
	return 0
}

func TestServerExplainsWhyItCannotStart(t *testing.T) {
	t.Parallel()
	running, client := etcd.StartProcess(t)
	good := server.Config{
		DataDir: t.TempDir(), ListenClient: port.Reserve(t),
		CAFile: running.CAFile, CertFile: running.CertFile, KeyFile: running.KeyFile,
		LogLevel: "fatal",
	}
	missing := t.TempDir() + "/missing.crt"
	for name, c := range map[string]struct {
		change func(*server.Config)
		want   []string
	}{
		"port taken": {
			func(c *server.Config) { c.ListenClient = running.ListenClient },
			[]string{running.ListenClient, "in use by another process", "--listen-client"},
		},
		"no such address": {
			func(c *server.Config) { c.ListenClient = "192.0.2.1:2379" },
			[]string{"192.0.2.1:2379", "not an address of this machine", "--listen-client"},
		},
		"no port": {
			func(c *server.Config) { c.ListenClient = "127.0.0.1" }, []string{"127.0.0.1", "--listen-client"},
		},
		"data in use": {
			func(c *server.Config) { c.DataDir = running.DataDir },
			[]string{running.DataDir, "in use by another process", "--data-dir"},
		},
		"no data dir":    {func(c *server.Config) { c.DataDir = "" }, []string{"--data-dir"}},
		"no CA":          {func(c *server.Config) { c.CAFile = missing }, []string{missing, "the CA that"}},
		"no certificate": {func(c *server.Config) { c.CertFile = missing }, []string{missing, "PEM"}},
		"key as a CA": {
			func(c *server.Config) { c.CAFile = c.KeyFile }, []string{running.KeyFile, "no PEM certificate"},
		},
		"foreign key": {
			func(c *server.Config) { c.KeyFile = client.KeyFile }, []string{client.KeyFile, "its matching key"},
		},
		"no key":           {func(c *server.Config) { c.KeyFile = "" }, []string{"key file"}},
		"unknown loglevel": {func(c *server.Config) { c.LogLevel = "loud" }, []string{"loud", "debug"}},
	} {
		cfg := good
		c.change(&cfg)
		err := server.Serve(t.Context(), cfg)
		if err == nil {
			t.Fatalf("%s: started", name)
		}
		for _, want := range c.want {
			if !strings.Contains(err.Error(), want) {
				t.Errorf("%s: error lacks %q: %v", name, want, err)
			}
		}
	}
}
