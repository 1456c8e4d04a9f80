package main

import (
	"cmp"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// mount has the arguments of the system call.
type mount struct {
	source, target, kind, options string
	flags                         uintptr
}

// mountAll mounts in order, and creates the directories for new file systems.
func mountAll(mounts ...mount) error {
	for _, m := range mounts {
		if m.kind != "" {
			if err := os.MkdirAll(m.target, 0o755); err != nil {
				return err
			}
		}
		if err := unix.Mount(cmp.Or(m.source, m.kind), m.target, m.kind, m.flags, m.options); err != nil {
			return fmt.Errorf("mounting %s: %w", m.target, err)
		}
	}
	return nil
}
