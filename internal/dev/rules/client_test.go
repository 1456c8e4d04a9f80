package rules_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// nodeOnly lists what the CLI for macOS and Windows must not link.
var nodeOnly = []string{
	module + "/datapath", module + "/tunnel", module + "/testbed", module + "/internal/companion", module + "/agent/internal",
	"go.etcd.io/etcd/server", "github.com/cilium/ebpf", "github.com/vishvananda", "github.com/google/nftables",
	"golang.zx2c4.com/wireguard", "github.com/envoyproxy",
}

// portable lists the exceptions: transit's client and its protocols.
var portable = []string{
	module + "/tunnel/transit", module + "/tunnel/transit/internal/wire", module + "/tunnel/transit/internal/privileged",
	"golang.zx2c4.com/wireguard/replay",
}

func isNodeOnly(path string) bool {
	if slices.Contains(portable, path) {
		return false
	}
	return path == module+"/agent" || slices.ContainsFunc(nodeOnly, func(prefix string) bool { return under(path, prefix) })
}

const clientAdvice = `put Linux-only code in files with "//go:build linux" ("linux && !client" in cmd/clustermesh)`

// TestClientIsPortable finds what would break the macOS and Windows builds,
// without the minutes that cross-compiling takes. It type-checks this module's
// packages and those for system calls, and takes all others on trust.
func TestClientIsPortable(t *testing.T) {
	for _, goos := range []string{"darwin", "windows"} {
		t.Run(goos, func(t *testing.T) {
			t.Parallel()
			imported := partialImporter{}
			fset := token.NewFileSet()
			packages := clientPackages(t, goos) // dependencies first
			for _, p := range slices.Backward(packages) {
				for _, path := range p.Imports {
					if under(p.ImportPath, module) && isNodeOnly(path) {
						t.Fatalf("%s imports %s: %s", p.ImportPath, path, clientAdvice)
					}
				}
			}
			for _, p := range packages {
				ours := under(p.ImportPath, module)
				if p.Error != nil {
					t.Errorf("%s: %s", p.ImportPath, p.Error.Err)
				}
				if !ours && p.ImportPath != "syscall" && !under(p.ImportPath, "golang.org/x/sys") {
					imported[p.ImportPath] = types.NewPackage(p.ImportPath, p.Name)
					continue
				}
				config := types.Config{Importer: imported, IgnoreFuncBodies: !ours, Error: func(err error) {
					if text := err.Error(); ours && (strings.Contains(text, "undefined: ") || strings.Contains(text, "redeclared")) {
						t.Errorf("%s: %s", text, clientAdvice)
					}
				}}
				imported[p.ImportPath], _ = config.Check(p.ImportPath, fset, p.parse(t, fset), nil)
			}
		})
	}
}

// partialImporter fails for packages that were not checked. The type checker then
// accepts any use of them.
type partialImporter map[string]*types.Package

func (i partialImporter) Import(path string) (*types.Package, error) {
	if path == "unsafe" {
		return types.Unsafe, nil
	}
	p := i[path]
	if p == nil || !p.Complete() {
		return p, errors.New("not checked")
	}
	return p, nil
}

type listedPackage struct {
	ImportPath, Name, Dir string
	GoFiles, Imports      []string
	Error                 *struct{ Err string }
}

func (p listedPackage) parse(t *testing.T, fset *token.FileSet) (files []*ast.File) {
	for _, name := range p.GoFiles {
		f, err := parser.ParseFile(fset, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, f)
	}
	return files
}

func clientPackages(t *testing.T, goos string) (packages []listedPackage) {
	cmd := exec.CommandContext(t.Context(), "go", "list", "-e", "-deps", "-json=ImportPath,Name,Dir,GoFiles,Imports,Error", "./cmd/clustermesh")
	cmd.Env = append(os.Environ(), "GOOS="+goos, "GOARCH=amd64", "CGO_ENABLED=0")
	cmd.Stderr = t.Output()
	out, err := cmd.Output()
	if err != nil {
		t.Fatal(err)
	}
	for d := json.NewDecoder(bytes.NewReader(out)); d.More(); {
		var p listedPackage
		if err := d.Decode(&p); err != nil {
			t.Fatal(err)
		}
		packages = append(packages, p)
	}
	return packages
}
