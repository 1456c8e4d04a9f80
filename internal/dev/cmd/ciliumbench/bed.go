//go:build linux

package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"

	"sigs.k8s.io/yaml"
)

// Places of "testbed exec".
const (
	cluster = "bench"
	node1   = cluster + "/node1"
	node2   = cluster + "/node2"
	world   = "world"
)

const readyTimeout = "--timeout=10m"

// A bed is one side's test-bed. All have the same underlay and external host.
type bed struct {
	side    side
	dir     string
	workers map[workerKey]*worker
}

// ensure starts the test-bed, unless an earlier run left a matching one.
func (b *bed) ensure(ctx context.Context, o options) error {
	want, err := b.fingerprint(o)
	if err != nil {
		return err
	}
	file := filepath.Join(b.dir, "bin", "bench-fingerprint")
	if have, _ := os.ReadFile(file); !bytes.Equal(have, want) { // A missing file differs too.
		log.Printf("%v: starting the test-bed", b.side)
		if err := b.up(ctx, o); err != nil {
			return fmt.Errorf("%v: %w", b.side, err)
		}
		if err := os.WriteFile(file, want, 0o600); err != nil {
			return err
		}
		log.Printf("%v: ready", b.side)
	}
	if b.side == cilium {
		return b.verifyCilium(ctx)
	}
	return nil
}

// fingerprint identifies everything that the test-bed was set up from.
func (b *bed) fingerprint(o options) ([]byte, error) {
	h := sha256.New()
	fmt.Fprint(h, manifest(false), manifest(true))
	switch b.side {
	case cilium:
		fmt.Fprint(h, ciliumSettings)
	case causeway:
		binary, err := os.ReadFile(o.binary)
		if err != nil {
			return nil, err
		}
		h.Write(binary)
		fmt.Fprint(h, o.masquerading())
	}
	return h.Sum(nil), nil
}

func (b *bed) up(ctx context.Context, o options) error {
	if err := b.down(ctx); err != nil {
		return err
	}
	args := append([]string{"testbed", "up", "--dir", b.dir, "--clusters", cluster, "--nodes=2", "--kubernetes", readyTimeout},
		[sides][]string{causeway: {"--encryption=off", "--big-tcp=off"}, cilium: {"--bare", "--network=cilium-kpr"}, host: {"--bare"}}[b.side]...)
	up := exec.CommandContext(ctx, o.binary, args...)
	up.Cancel = func() error { return up.Process.Signal(syscall.SIGTERM) } // It then cleans up.
	if _, err := output(up); err != nil {
		return err
	}
	// The bridges stand for switches, which do not run the host's netfilter.
	const plainSwitch = `f=/proc/sys/net/bridge/bridge-nf-call-iptables; [ ! -e $f ] || echo 0 >$f`
	err := sequence(b.testbed(ctx, "exec", "underlay", "--", "sh", "-c", plainSwitch), b.testbed(ctx, "exec", world, "--", "sh", "-c", plainSwitch))
	if err != nil {
		return err
	}
	switch b.side {
	case host: // It needs Kubernetes only to get an external host.
		return sequence(b.testbed(ctx, "kill", "kubelet", node1), b.testbed(ctx, "kill", "kubelet", node2),
			b.testbed(ctx, "kill", "scheduler", cluster), b.testbed(ctx, "kill", "controller-manager", cluster),
			b.testbed(ctx, "kill", "apiserver", cluster))
	case cilium:
		err = b.configureCilium(ctx)
	case causeway:
		err = errors.Join(b.configureAgent(ctx, node1, o), b.configureAgent(ctx, node2, o))
	}
	if err != nil {
		return err
	}
	return b.deploy(ctx)
}

// configureAgent restarts a Causeway agent with the benchmark's settings.
func (b *bed) configureAgent(ctx context.Context, node string, o options) error {
	file := filepath.Join(b.dir, node, "agent.yaml")
	doc, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	var config map[string]any
	if err := yaml.Unmarshal(doc, &config); err != nil {
		return fmt.Errorf("%s: %w", file, err)
	}
	config["flows"] = map[string]bool{"enabled": false}
	if !o.nftables {
		config["masquerade"] = map[string]bool{"bpf": true}
	}
	if doc, err = yaml.Marshal(config); err != nil {
		return err
	}
	if err := os.WriteFile(file, doc, 0o600); err != nil {
		return err
	}
	return sequence(b.testbed(ctx, "kill", "agent", node), b.testbed(ctx, "start", "agent", node))
}

func (b *bed) deploy(ctx context.Context) error {
	var applies, waits []*exec.Cmd
	for _, policy := range []bool{false, true} {
		namespace := scenario{policy: policy}.namespace()
		apply := b.kubectl(ctx, namespace, "apply", "--server-side", "-f", "-")
		apply.Stdin = strings.NewReader(manifest(policy))
		applies = append(applies, apply)
		waits = append(waits, b.kubectl(ctx, namespace, "wait", "pod", "--all", "--for=condition=Ready", readyTimeout))
	}
	return sequence(append(applies, waits...)...)
}

func (b *bed) down(ctx context.Context) error {
	cmd := b.testbed(ctx, "down")
	if _, err := os.Stat(cmd.Path); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return sequence(cmd)
}

// state returns the needed part of the test-bed's state.json.
func (b *bed) state() (state struct{ CgroupRoot string }, err error) {
	doc, err := os.ReadFile(filepath.Join(b.dir, "state.json"))
	if err == nil {
		err = json.Unmarshal(doc, &state)
	}
	return state, err
}

// testbed uses the test-bed's own copy of the binary that started it.
func (b *bed) testbed(ctx context.Context, args ...string) *exec.Cmd {
	return exec.CommandContext(ctx, filepath.Join(b.dir, "bin", "clustermesh"), append([]string{"testbed", "--dir", b.dir}, args...)...)
}

func (b *bed) kubectl(ctx context.Context, namespace string, args ...string) *exec.Cmd {
	return exec.CommandContext(ctx, filepath.Join(b.dir, "bin", "kubectl"), append([]string{
		"--kubeconfig", filepath.Join(b.dir, "kubeconfig"), "--cache-dir", filepath.Join(b.dir, cluster, "kubectl-cache"),
		"--context", cluster, "--namespace", namespace,
	}, args...)...)
}

func (b *bed) get(ctx context.Context, namespace, object, jsonPath string) (string, error) {
	return output(b.kubectl(ctx, namespace, "get", object, "-o", "jsonpath="+jsonPath))
}

// sequence runs commands until one fails.
func sequence(commands ...*exec.Cmd) error {
	for _, cmd := range commands {
		if _, err := output(cmd); err != nil {
			return err
		}
	}
	return nil
}

func output(cmd *exec.Cmd) (string, error) {
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%v: %w\n%s", cmd, err, &stderr)
	}
	return string(out), nil
}
