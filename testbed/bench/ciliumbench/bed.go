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
	"sync"
	"syscall"
)

const readyTimeout = "--timeout=10m"

// A bed is one side's test-bed. All have the same underlay and external host.
type bed struct {
	side    side
	mesh    bool // of two clusters
	dir     string
	workers map[workerKey]*worker
}

func (b *bed) String() string {
	if b.mesh {
		return meshSides[b.side]
	}
	return [sides]string{"causeway", "cilium", "host"}[b.side]
}

// bare reports whether the test-bed has no pod network.
func (b *bed) bare() bool { return !b.mesh && b.side == host }

// nodes returns each CLUSTER/NODE. The client pod is on the first.
func (b *bed) nodes() []string {
	if b.mesh {
		return meshNodes
	}
	return []string{node1, node2}
}

func concurrently(beds [sides]*bed, do func(*bed) error) error {
	var errs [sides]error
	var wg sync.WaitGroup
	for s, b := range beds {
		wg.Go(func() {
			if err := do(b); err != nil {
				errs[s] = fmt.Errorf("%v: %w", b, err)
			}
		})
	}
	wg.Wait()
	return errors.Join(errs[:]...)
}

// ensure starts the test-bed, unless an earlier run left a matching one.
func (b *bed) ensure(ctx context.Context, o options) error {
	want, err := b.fingerprint(o)
	if err != nil {
		return err
	}
	file := b.fingerprintFile()
	if have, _ := os.ReadFile(file); !bytes.Equal(have, want) { // A missing file differs too.
		log.Printf("%v: starting the test-bed", b)
		setUp := b.setUpCluster
		if b.mesh {
			setUp = b.setUpMesh
		}
		if err := setUp(ctx, o); err != nil {
			return err
		}
		if err := os.WriteFile(file, want, 0o600); err != nil {
			return err
		}
		log.Printf("%v: ready", b)
	}
	if b.side == cilium {
		return b.verifyCilium(ctx, o)
	}
	return nil
}

func (b *bed) fingerprintFile() string { return filepath.Join(b.dir, "bin", "bench-fingerprint") }

// fingerprint identifies everything that the test-bed was set up from.
func (b *bed) fingerprint(o options) ([]byte, error) {
	h := sha256.New()
	fmt.Fprint(h, manifest(false), manifest(true), meshManifest(east), meshManifest(west))
	switch {
	case b.side == cilium:
		fmt.Fprint(h, ciliumSettings(o), o.replacesKubeProxy())
	case !b.bare():
		binary, err := os.ReadFile(o.binary)
		if err != nil {
			return nil, err
		}
		h.Write(binary)
		fmt.Fprint(h, o.masquerading(), o.native)
	}
	return h.Sum(nil), nil
}

// up replaces the test-bed with a new one.
func (b *bed) up(ctx context.Context, o options, flags ...string) error {
	if err := b.down(ctx); err != nil {
		return err
	}
	args := append([]string{"testbed", "up", "--dir", b.dir, "--kubernetes", readyTimeout}, flags...)
	up := exec.CommandContext(ctx, o.binary, args...)
	up.Cancel = func() error { return up.Process.Signal(syscall.SIGTERM) } // It then cleans up.
	if _, err := output(up); err != nil {
		return err
	}
	// The bridges stand for switches, which do not run the host's netfilter.
	const plainSwitch = `f=/proc/sys/net/bridge/bridge-nf-call-iptables; [ ! -e $f ] || echo 0 >$f`
	return sequence(b.testbed(ctx, "exec", "underlay", "--", "sh", "-c", plainSwitch), b.testbed(ctx, "exec", world, "--", "sh", "-c", plainSwitch))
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

func (b *bed) kubeconfig() string { return filepath.Join(b.dir, "kubeconfig") }

// program runs one of the test-bed's programs, which include a copy of the binary
// that started it.
func (b *bed) program(ctx context.Context, name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, filepath.Join(b.dir, "bin", name), args...)
	cmd.Env = append(os.Environ(), "KUBECONFIG="+b.kubeconfig())
	return cmd
}

func (b *bed) testbed(ctx context.Context, args ...string) *exec.Cmd {
	return b.program(ctx, "clustermesh", append([]string{"testbed", "--dir", b.dir}, args...)...)
}

// A scope is a Kubernetes namespace in one cluster.
type scope struct{ cluster, namespace string }

func (b *bed) kubectl(ctx context.Context, in scope, args ...string) *exec.Cmd {
	return b.program(ctx, "kubectl", append([]string{
		"--cache-dir", filepath.Join(b.dir, in.cluster, "kubectl-cache"), "--context", in.cluster, "--namespace", in.namespace,
	}, args...)...)
}

func (b *bed) get(ctx context.Context, in scope, object, jsonPath string) (string, error) {
	return output(b.kubectl(ctx, in, "get", object, "-o", "jsonpath="+jsonPath))
}

// deploy applies a namespace's objects, and waits for its pods.
func (b *bed) deploy(ctx context.Context, in scope, manifest string) error {
	apply := b.kubectl(ctx, in, "apply", "--server-side", "-f", "-")
	apply.Stdin = strings.NewReader(manifest)
	return sequence(apply, b.kubectl(ctx, in, "wait", "pod", "--all", "--for=condition=Ready", readyTimeout))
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
		return "", fmt.Errorf("%v: %w\n%s%s", cmd, err, out, &stderr)
	}
	return string(out), nil
}
