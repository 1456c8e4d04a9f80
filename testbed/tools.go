package testbed

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"causeway/testbed/internal/host"
)

// buildTools builds packages of a nested module, given by its path in the
// checkout, and returns the directory of the programs. Like Kubernetes, they
// are cached by the hash of the module's files and the arguments.
func buildTools(ctx context.Context, module string, tell func(string, ...any), packages ...string) (string, error) {
	k, err := newKubernetesBuild(tell)
	if err != nil {
		return "", err
	}
	name := filepath.Base(module)
	k.source = filepath.Join(k.source, "..", "..", "..", module)
	k.cache = filepath.Join(k.cache, "..", name)
	key, err := k.key(ctx, packages...)
	if err != nil {
		return "", err
	}
	return k.cached(ctx, key, func(ctx context.Context, dir string) error {
		tell("building %s from source (first use only; takes a few minutes)", module)
		part := dir + ".part"
		if err := os.RemoveAll(part); err != nil { // left by an interrupted build
			return err
		}
		defer os.RemoveAll(part)
		args := slices.Concat([]string{"build", "-trimpath", "-buildvcs=false", "-ldflags=-s -w", "-o", part + "/"}, packages)
		if _, err := k.goOutput(ctx, args...); err != nil {
			return fmt.Errorf("building %s: %w", module, err)
		}
		return os.Rename(part, dir)
	})
}

// installTools copies the programs in dirs to the test-bed's bin directory.
func (b builder) installTools(dirs []string) error {
	for _, dir := range dirs {
		programs, err := os.ReadDir(dir)
		if err != nil {
			return err
		}
		for _, p := range programs {
			if err := host.PlaceProgram(filepath.Join(dir, p.Name()), filepath.Join(b.binDir(), p.Name())); err != nil {
				return err
			}
		}
	}
	return nil
}
