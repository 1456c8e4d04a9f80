package main

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"causeway/internal/buildflags"
	"causeway/internal/dev/testenv"
	"causeway/internal/version"

	"github.com/google/go-containerregistry/pkg/v1/mutate"
)

const product = "causeway/cmd/clustermesh"

// testCode lists the packages, with their subfolders, that must stay out of the image.
var testCode = []string{
	"causeway/testbed", "causeway/datapath/fault", "causeway/clustermesh/gossip/sim", "causeway/internal/dev",
}

// linkedTestCode returns the packages of testCode that a build with these tags links.
func linkedTestCode(t *testing.T, tags string) []string {
	t.Helper()
	list := exec.CommandContext(t.Context(), "go", "list", "-deps", "-tags", tags, product)
	list.Env = append(os.Environ(), "GOOS=linux", "CGO_ENABLED=0")
	list.Stderr = t.Output()
	out, err := list.Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}

	return slices.DeleteFunc(strings.Fields(string(out)), func(pkg string) bool {
		return !slices.ContainsFunc(testCode, func(folder string) bool { return strings.HasPrefix(pkg+"/", folder+"/") })
	})
}

func TestImageLinksNoTestCode(t *testing.T) {
	if linked := linkedTestCode(t, buildflags.ImageTags); len(linked) > 0 {
		t.Errorf(`the image links %q: import them only from files with the constraint "!image"`, linked)
	}
	if linked := linkedTestCode(t, ""); !slices.Contains(linked, "causeway/testbed") {
		t.Errorf("a plain build lacks the test-bed, and links only %q", linked)
	}
}

// unpackRelease builds the release's image, and returns the path of its binary.
func unpackRelease(t *testing.T) string {
	t.Helper()
	images, err := contents{source: product, release: true, architectures: []string{runtime.GOARCH}}.images()
	if err != nil {
		t.Fatal(err)
	}

	root := t.TempDir()
	files := mutate.Extract(images[runtime.GOARCH])
	defer files.Close()
	unpack(t, files, root)
	return filepath.Join(root, program)
}

func TestImageRejectsTestCommands(t *testing.T) {
	testenv.Merge(t, testenv.Install)
	testenv.WithoutRace(t, "the product runs in other processes")
	binary := unpackRelease(t)
	run := func(line string) (out string, code int) {
		cmd := exec.CommandContext(t.Context(), binary, strings.Fields(line)...)
		printed, err := cmd.CombinedOutput()
		if cmd.ProcessState == nil {
			t.Fatal(err)
		}
		return string(printed), cmd.ProcessState.ExitCode()
	}

	if out, _ := run("version"); !strings.HasPrefix(out, "clustermesh "+version.Number+" ") {
		t.Errorf("the release's image reports %q", out)
	}

	// With the test-bed linked, none of these would start or change anything.
	absent := filepath.Join(t.TempDir(), "absent")
	for _, line := range []string{"testbed", "testbed kill node east/node1 --dir " + absent, "demo --no-such-flag"} {
		out, code := run(line)
		if code != 2 || !strings.Contains(out, "is not in the container image") || !strings.Contains(out, "archive or package") {
			t.Errorf("%s: exit code %d: %s", line, code, out)
		}
	}
	if out, code := run("status --node east/node1 --dir " + absent); code != 2 || !strings.Contains(out, "has no test-bed") {
		t.Errorf("status of a test-bed node: exit code %d: %s", code, out)
	}

	for _, flag := range []string{"--help", "--help-all"} {
		out, _ := run(flag)
		if strings.Contains(out, "testbed") || strings.Contains(out, "demo") || !strings.Contains(out, "\n  status ") {
			t.Errorf("%s should list status, and neither testbed nor demo:\n%s", flag, out)
		}
	}

	// The fake store must not be linked. A binary names its functions, for stack traces.
	code, err := os.ReadFile(binary)
	if err != nil {
		t.Fatal(err)
	}
	for receiver, want := range map[string]bool{"kvstore/etcd.(*etcd).": true, "kvstore/fake.(*Memory).": false} {
		if got := bytes.Contains(code, []byte(receiver)); got != want {
			t.Errorf("the binary has methods of %s: %t, want %t", receiver, got, want)
		}
	}
}

// A runtime starts the plugin for every pod, so it must not initialize the large libraries.
func TestPluginStaysSmall(t *testing.T) {
	list := exec.CommandContext(t.Context(), "go", "list", "-deps", "causeway/cmd/"+plugin)
	list.Stderr = t.Output()
	out, err := list.Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}

	large := []string{"k8s.io/", "go.etcd.io/", "google.golang.org/", "github.com/cilium/", "github.com/prometheus/"}
	for pkg := range strings.FieldsSeq(string(out)) {
		if slices.ContainsFunc(large, func(prefix string) bool { return strings.HasPrefix(pkg, prefix) }) {
			t.Errorf("the plugin links %s", pkg)
		}
	}
}
