// Command bpfgen is bpf2go for an object that contributes no Go types. It leaves out the
// bindings of the shared maps, which those of bpf/maps.c already have, and of the
// variables, which the loader sets by name.
//
// Run it in the datapath directory, after bpf/maps.c has been compiled:
//
//	bpfgen STEM SOURCE
package main

import (
	"bytes"
	"fmt"
	"log"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/cmd/bpf2go/gen"
)

// sharedObject is compiled from bpf/maps.c.
const sharedObject = "bpf_bpfel.o"

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: bpfgen STEM SOURCE")
	}
	if err := generate(os.Args[1], os.Args[2]); err != nil {
		log.Fatal(err)
	}
}

func generate(stem, source string) error {
	target, arches, err := gen.FindTarget("bpfel")
	if err != nil {
		return err
	}
	dir, err := os.Getwd()
	if err != nil {
		return err
	}

	// The compiler and its flags are those of the bpf2go commands in generate.go.
	name := strings.ToLower(stem) + "_bpfel"
	err = gen.Compile(gen.CompileArgs{
		CC: "clang-16", Strip: "llvm-strip-16", Flags: []string{"-O2", "-Wall", "-Werror", "-Ibpf"},
		Target: target, Workdir: dir, Source: filepath.Join(dir, source), Dest: filepath.Join(dir, name+".o"),
	})
	if err != nil {
		return fmt.Errorf("compile %s: %w", source, err)
	}

	spec, err := ebpf.LoadCollectionSpec(name + ".o")
	if err != nil {
		return err
	}
	shared, err := ebpf.LoadCollectionSpec(sharedObject)
	if err != nil {
		return err
	}
	maps.DeleteFunc(spec.Maps, func(name string, _ *ebpf.MapSpec) bool {
		return shared.Maps[name] != nil || strings.HasPrefix(name, ".") // Sections hold variables.
	})

	var bindings bytes.Buffer
	err = gen.Generate(gen.GenerateArgs{
		Package: "datapath", Stem: stem, Constraints: arches.Constraint(), ObjectFile: name + ".o",
		Programs: slices.Collect(maps.Keys(spec.Programs)), Maps: slices.Collect(maps.Keys(spec.Maps)),
		Output: &bindings,
	})
	if err != nil {
		return fmt.Errorf("generate the bindings of %s: %w", source, err)
	}
	return os.WriteFile(name+".go", bindings.Bytes(), 0o644)
}
