package e2e

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/internal/upgrade"
	"causeway/internal/version"
	"causeway/testbed"
	"causeway/testbed/internal/bedtest"
	"causeway/testbed/internal/host"
	"causeway/testbed/internal/releases"
)

// program is a clustermesh of some release, run as its users do.
type program struct {
	*testing.T
	path, dir string // dir is that of its test-bed
}

func (p program) try(args ...string) (string, error) {
	cmd := exec.CommandContext(p.Context(), p.path, args...)
	var out, problems bytes.Buffer
	cmd.Stdout = &out
	cmd.Stderr = &problems
	if err := cmd.Run(); err != nil {
		return out.String(), fmt.Errorf("%s %s: %w: %s", filepath.Base(p.path), strings.Join(args, " "), err, problems.String())
	}
	return out.String(), nil
}

// run is try that has to succeed, in the program's test-bed.
func (p program) run(args ...string) string {
	p.Helper()
	at := slices.Index(args, "--")
	if at < 0 {
		at = len(args)
	}
	out, err := p.try(slices.Insert(slices.Clone(args), at, "--dir", p.dir)...)
	if err != nil {
		p.Fatal(err)
	}
	return out
}

var (
	listedCommand = regexp.MustCompile(`(?m)^  ([a-z][a-z0-9-]*)  +\S`)
	listedFlag    = regexp.MustCompile(`(?m)^ +(?:-\w, )?--([a-z0-9-]+)`)
)

// offers lists a program's commands, each with its flags, from its help.
func (p program) offers(command ...string) (all []string) {
	p.Helper()
	help, err := p.try(append(slices.Clone(command), "--help")...)
	if strings.Contains(help, "--help-all") { // This help is abridged.
		help, err = p.try(append(slices.Clone(command), "--help-all")...)
	}
	if err != nil {
		p.Fatal(err)
	}
	name := strings.Join(append([]string{"clustermesh"}, command...), " ")
	all = append(all, name)
	var subs [][]string
	for _, flag := range listedFlag.FindAllStringSubmatch(help, -1) {
		all = append(all, name+" --"+flag[1])
	}
	if list, _, _ := strings.Cut(help, "\nFlags:\n"); strings.Contains(list, "[command]") {
		// The description may have a list too.
		_, list, _ = strings.Cut(list, "Usage:")
		subs = listedCommand.FindAllStringSubmatch(list, -1)
	}
	for _, sub := range subs {
		if sub[1] != "help" && sub[1] != "completion" {
			all = append(all, p.offers(append(slices.Clone(command), sub[1])...)...)
		}
	}
	return all
}

// fieldsOf lists the fields of a JSON value, each by its way from the top.
func fieldsOf(value any, at string) (all []string) {
	switch v := value.(type) {
	case map[string]any:
		for name, field := range v {
			if strings.Contains(name, "/") {
				name = "NODE" // a key that is data
			}
			all = append(append(all, at+"."+name), fieldsOf(field, at+"."+name)...)
		}
	case []any:
		if len(v) == 0 {
			all = append(all, at+"[]")
		}
		for _, element := range v {
			all = append(all, fieldsOf(element, at+"[]")...)
		}
	}
	return all
}

func (p program) fields(args ...string) []string {
	p.Helper()
	var value any
	if err := json.Unmarshal([]byte(p.run(append(args, "-o", "json")...)), &value); err != nil {
		p.Fatalf("%q: %v", args, err)
	}
	return fieldsOf(value, "")
}

// without returns what is in the one list and not in the other. A list that is
// empty, "…[]", says nothing of what its elements have.
func without(all, but []string) []string {
	return slices.DeleteFunc(slices.Clone(all), func(s string) bool {
		return strings.HasSuffix(s, "[]") || slices.ContainsFunc(but, func(b string) bool { return b == s || (strings.HasSuffix(b, "[]") && strings.HasPrefix(s, b)) })
	})
}

func TestFieldsThatAreGone(t *testing.T) {
	testenv.Default(t)
	had := fieldsOf(map[string]any{"a": []any{map[string]any{"b": 1}}, "c": []any{}, "d": 1}, "")
	for _, c := range []struct {
		has  map[string]any
		gone []string
	}{
		{map[string]any{"a": []any{map[string]any{"b": 2}}, "c": []any{1}, "d": 1}, nil},
		{map[string]any{"a": []any{}, "c": []any{}, "d": 1}, nil}, // nothing is known of a's elements
		{map[string]any{"a": []any{map[string]any{"e": 2}}, "c": []any{}}, []string{".a[].b", ".d"}},
	} {
		if gone := without(had, fieldsOf(c.has, "")); !slices.Equal(slices.Sorted(slices.Values(gone)), c.gone) {
			t.Errorf("%v: got %q, want %q", c.has, gone, c.gone)
		}
	}
}

func TestUpgradeKeepsCommandsAndFlags(t *testing.T) {
	testenv.Merge(t, testenv.Upgrade)
	current, err := realBinary()
	if err != nil {
		t.Fatal(err)
	}
	now := program{T: t, path: current}
	if now.acceptsFlag("clustermesh install --no-such-flag") {
		t.Error("an unknown flag counts as accepted")
	}

	had := program{T: t, path: releases.Program(t, releases.Latest)}.offers()
	if !slices.Contains(had, "clustermesh service apply --filename") {
		t.Errorf("found only these commands and flags in %s: %q", version.Previous, had)
	}

	for _, offer := range without(had, now.offers()) {
		// The simulations run as tests instead. docs/use/upgrade.md says how.
		if strings.HasPrefix(offer+" ", "clustermesh sim ") {
			continue
		}
		if _, flag, _ := strings.Cut(offer, " --"); upgrade.CheckFlag(flag) != nil {
			continue // Its error names the upgrade step.
		}
		if !now.acceptsFlag(offer) {
			t.Errorf("%q of %s is missing", offer, version.Previous)
		}
	}
}

// acceptsFlag reports whether "clustermesh COMMAND --FLAG" parses. Help omits
// global flags that do not apply to a command.
func (p program) acceptsFlag(offer string) bool {
	if !strings.Contains(offer, " --") {
		return false
	}
	_, err := p.try(append(strings.Fields(offer + "=1")[1:], "--help")...)
	return err == nil
}

const releasedService = `
apiVersion: v1
kind: Service
metadata:
  name: shop
  annotations: {service.cilium.io/global: "true"}
spec:
  selector: {app: shop}
  ports: [{port: 80, targetPort: 8080}]
`

// releasedBed has the previous release start the clusters east and west. It returns
// that release's CLI and the current one.
func releasedBed(t *testing.T, flags ...string) (old, now program) {
	t.Helper()
	testenv.Bed(t)
	current, err := realBinary()
	if err != nil {
		t.Fatal(err)
	}
	dir, err := os.MkdirTemp("", "cw")
	if err != nil {
		t.Fatal(err)
	}
	old = program{T: t, path: releases.Program(t, releases.Latest), dir: filepath.Join(dir, "bed")}
	bedtest.RemoveIfKilled(t, old.dir)
	t.Cleanup(func() {
		if out, err := exec.Command(old.path, "testbed", "down", "--dir", old.dir).CombinedOutput(); err != nil {
			t.Errorf("taking the test-bed down: %v: %s", err, out)
		}
		os.RemoveAll(dir)
	})
	bedtest.KeepLogs(t, old.dir)
	old.run(append([]string{"testbed", "up", "--clusters", "east,west", "--timeout", "3m"}, flags...)...)
	return old, program{T: t, path: current, dir: old.dir}
}

// install replaces the binary from which the test-bed starts processes.
func (p program) install(path string) {
	p.Helper()
	installed := filepath.Join(p.dir, "bin", "clustermesh")
	if err := errors.Join(host.PlaceProgram(path, installed+".new"), os.Rename(installed+".new", installed)); err != nil {
		p.Fatal(err)
	}
}

func (p program) restart(kind, name string) {
	p.Helper()
	p.run("testbed", "kill", kind, name)
	p.run("testbed", "start", kind, name)
}

// The agents and etcd of one of two clusters are upgraded and rolled back. No request
// may fail meanwhile.
func TestUpgradeAndRollbackUnderLoad(t *testing.T) {
	testenv.Merge(t, testenv.Upgrade)
	t.Parallel()
	old, now := releasedBed(t, "--nodes", "2")
	manifest := filepath.Join(t.TempDir(), "shop.yaml")
	bedtest.WriteFile(t, manifest, releasedService)
	var address string
	for _, cluster := range []string{"east", "west"} {
		for _, node := range []string{cluster + "/node1", cluster + "/node2"} {
			old.run("testbed", "pod", "run", node, "shop-"+strings.ReplaceAll(node, "/", "-"), "--labels", "app=shop", "--ready-port", "8080", "--",
				"clustermesh", "testbed", "serve", "--name", node)
		}
		said := strings.Fields(old.run("service", "apply", "--node", cluster+"/node1", "-f", manifest))
		address = said[len(said)-1]
	}
	// One whole exchange first: endpoints of both clusters are known in both.
	ask := func(from string) error {
		_, err := old.try("testbed", "exec", "--dir", old.dir, from, "--", "clustermesh", "testbed", "load", "--url", "http://"+address+"/", "--rate", "50", "--duration", "3s")
		return err
	}
	deadline := time.Now().Add(time.Minute)
	for ask("east/pod:shop-east-node1") != nil && time.Now().Before(deadline) {
	}
	var over atomic.Bool
	failed := make(chan error, 2)
	for _, from := range []string{"east/pod:shop-east-node1", "west/pod:shop-west-node2"} {
		go func() {
			var errs []error
			for !over.Load() && t.Context().Err() == nil {
				errs = append(errs, ask(from))
			}
			failed <- errors.Join(errs...)
		}()
	}
	replaceBy := func(path string) {
		old.install(path)
		old.restart("agent", "east/node1")
		old.restart("kvstore", "east")
		old.restart("agent", "east/node2")
	}
	replaceBy(now.path)
	// The tests build the release without the release flags.
	behind := fmt.Sprintf("behind %s: 2 nodes of west on %s-dev (node1, node2)", version.Development, version.Previous)
	testenv.Eventually(t, "status says "+behind, func() bool {
		out, _ := now.try("status", "--verbose", "--node", "east/node1", "--dir", now.dir)
		return strings.Contains(out, behind) && !strings.Contains(out, "of east on")
	})
	testenv.Eventually(t, "both released nodes have proven their IPs", func() bool {
		proofs, _ := os.ReadFile(filepath.Join(now.dir, "east", "node1", "state", "proven-nodes.json"))
		return strings.Count(string(proofs), `"west"`) == 2
	})
	// A packet to a node that there is not is dropped, so both have drops to tell of.
	for from, nobody := range map[string]string{"east/pod:shop-east-node1": "10.1.98.1", "west/pod:shop-west-node1": "10.2.98.1"} {
		if out, err := old.try("testbed", "exec", "--dir", old.dir, from, "--", "clustermesh", "testbed", "load", "--url", "http://"+nobody+"/", "--rate", "10", "--duration", "1s"); err == nil {
			t.Errorf("%s got an answer from a node that there is not: %s", from, out)
		}
	}
	for _, command := range [][]string{{"status"}, {"peers"}, {"service", "list"}, {"endpoint", "list"}, {"members"}, {"encryption", "status"}, {"certs"}, {"bpf", "drops"}} {
		// West's agents are the released ones still. Some fields are there for a moment only.
		var gone []string
		for deadline := time.Now().Add(30 * time.Second); time.Now().Before(deadline); {
			gone = without(old.fields(append(command, "--node", "west/node1")...), now.fields(append(command, "--node", "east/node1")...))
			// Only some transitions have these, and the two nodes have seen different ones.
			gone = slices.DeleteFunc(gone, func(field string) bool {
				return strings.HasSuffix(field, ".transitions[].by") || strings.HasSuffix(field, ".transitions[].reason")
			})
			if len(gone) == 0 {
				break
			}
		}
		if len(gone) > 0 {
			t.Errorf("clustermesh %s -o json had the fields %q", strings.Join(command, " "), gone)
		}
		old.run(append(command, "--node", "east/node1")...) // the released command at a new agent
	}
	// West does not reject the entry of a drain, which stays for the rollback.
	if out := now.run("drain", "--cluster", "east", "--node", "east/node1"); !strings.Contains(out, "is drained") {
		t.Errorf("drain says %q", out)
	}
	if out, _ := old.try("status", "--verbose", "--node", "west/node1", "--dir", old.dir); strings.Contains(out, "/drain") {
		t.Errorf("the released agent rejects the drain:\n%s", out)
	}
	replaceBy(old.path)
	over.Store(true)
	for range 2 {
		if err := <-failed; err != nil {
			t.Error(err)
		}
	}
}

// startPrevious replaces a node's agent with the previous release's.
func (m *mesh) startPrevious(cluster, node string) {
	m.Helper()
	m.launchPrevious(cluster, node)
	m.command(cluster+"/"+node, "clustermesh", "status", "--wait", "1m")
}

// launchPrevious is startPrevious for an agent that need not become healthy.
func (m *mesh) launchPrevious(cluster, node string) {
	m.Helper()
	v := testbed.Victim{Kind: "agent", Cluster: cluster, Node: node}
	installed := m.bed.Internals().Binary()
	m.kill(v)
	if err := errors.Join(os.Rename(installed, installed+".now"), host.PlaceProgram(releases.Program(m.T, releases.Latest), installed)); err != nil {
		m.Fatal(err)
	}
	m.start(v)
	if err := os.Rename(installed+".now", installed); err != nil {
		m.Fatal(err)
	}
}
