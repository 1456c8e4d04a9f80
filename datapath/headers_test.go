package datapath_test

import (
	"embed"
	"fmt"
	"io/fs"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/fstest"
)

var (
	layerRow     = regexp.MustCompile(`(?m)^\| (\d+) \|.*\|(.*)\|$`)
	layerHeader  = regexp.MustCompile("`(\\w+\\.h)`")
	localInclude = regexp.MustCompile(`(?m)^\s*#\s*include\s*"([^"]+)"`)
	cPrototype   = regexp.MustCompile(`(?m)^\w[\w *]*[ *](\w+)\([^{};]*\);`)
)

// layerViolations checks the headers in lib against the table in its README.md.
func layerViolations(t *testing.T, lib fs.FS) (violations []string) {
	report := func(format string, args ...any) { violations = append(violations, fmt.Sprintf(format, args...)) }
	read := func(name string) string {
		text, err := fs.ReadFile(lib, name)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	layers := map[string]int{}
	for _, row := range layerRow.FindAllStringSubmatch(read("README.md"), -1) {
		for _, name := range layerHeader.FindAllStringSubmatch(row[2], -1) {
			layers[name[1]], _ = strconv.Atoi(row[1])
		}
	}
	headers, err := fs.Glob(lib, "*.h")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range slices.Sorted(maps.Keys(layers)) {
		if !slices.Contains(headers, name) {
			report("README.md lists %s, which does not exist", name)
		}
	}

	visited := map[string]bool{}
	var visit func(name string, path []string)
	visit = func(name string, path []string) {
		if i := slices.Index(path, name); i >= 0 {
			report("include cycle: %s -> %s", strings.Join(path[i:], " -> "), name)
		}
		if visited[name] {
			return
		}
		visited[name] = true
		if layers[name] == 0 {
			report("%s has no layer in README.md", name)
			return
		}
		text := read(name)
		for _, m := range cPrototype.FindAllStringSubmatch(text, -1) {
			report("%s forward-declares %s; include its header instead", name, m[1])
		}
		for _, m := range localInclude.FindAllStringSubmatch(text, -1) {
			if layers[m[1]] > layers[name] {
				report("%s (layer %d) includes %s (layer %d)", name, layers[name], m[1], layers[m[1]])
			}
			visit(m[1], append(path, name))
		}
	}
	for _, name := range headers {
		visit(name, nil)
	}
	return violations
}

// The headers are embedded because the VMs of test:kernels have no source tree.
//
//go:embed bpf/lib
var headerFiles embed.FS

func TestHeaderLayers(t *testing.T) {
	lib, err := fs.Sub(headerFiles, "bpf/lib")
	if err != nil {
		t.Fatal(err)
	}
	for _, violation := range layerViolations(t, lib) {
		t.Errorf("bpf/lib: %s", violation)
	}
}

func TestHeaderLayersRejectViolations(t *testing.T) {
	for _, tc := range []struct{ file, text, want string }{
		{"a.h", "static int f(void)\n{\n\treturn g();\n}\n", ""},
		{"a.h", `#include "b.h"`, "include cycle: a.h -> b.h -> a.h"},
		{"a.h", `#include "c.h"`, "a.h (layer 1) includes c.h (layer 2)"},
		{"a.h", "int f(int a,\n      int b);", "a.h forward-declares f; include its header instead"},
		{"d.h", "", "d.h has no layer in README.md"},
	} {
		lib := fstest.MapFS{
			"README.md": {Data: []byte("| 1 | Low | `a.h` `b.h` |\n| 2 | High | `c.h` |\n")},
			"a.h":       {},
			"b.h":       {Data: []byte(`#include "a.h"`)},
			"c.h":       {},
		}
		lib[tc.file] = &fstest.MapFile{Data: []byte(tc.text)}
		if got := strings.Join(layerViolations(t, lib), "\n"); got != tc.want {
			t.Errorf("%s with %q: got %q, want %q", tc.file, tc.text, got, tc.want)
		}
	}
}
