package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
)

// runc executes the real runc, after adapting a new container's configuration.
func runc(args []string) error {
	i := slices.Index(args, "--bundle")
	if i >= 0 && i+1 < len(args) {
		if err := contain(filepath.Join(args[i+1], "config.json")); err != nil {
			return err
		}
	}
	return execute(append([]string{"/usr/sbin/runc"}, args...))
}

func contain(file string) error {
	content, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	var spec map[string]any
	decoder := json.NewDecoder(bytes.NewReader(content))
	decoder.UseNumber() // Limits and seccomp arguments do not fit a float.
	if err := decoder.Decode(&spec); err != nil {
		return fmt.Errorf("reading %s: %w", file, err)
	}
	linux, ok := spec["linux"].(map[string]any)
	if !ok {
		return fmt.Errorf("%s does not describe a Linux container", file)
	}

	// The node's cgroup has no controllers, and only device rules need none.
	resources, _ := linux["resources"].(map[string]any)
	linux["resources"] = map[string]any{"devices": resources["devices"]}

	// A privileged container gets a new, writable /proc and /sys.
	readOnly, _ := linux["readonlyPaths"].([]any)
	for _, path := range machineSettings {
		readOnly = append(readOnly, path)
	}
	linux["readonlyPaths"] = readOnly

	content, err = json.Marshal(spec)
	if err != nil {
		return err
	}
	return os.WriteFile(file, content, 0o600)
}
