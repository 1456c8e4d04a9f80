// Package statefile writes the files that an agent reads after a restart.
//
// The disk may be full or read-only. Use [Write] if a change must not take effect
// unless it is saved. Use [Save], [Remove] and [Mark] if it takes effect anyway:
// [Retry] completes those.
package statefile

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"causeway/internal/atomicfile"
)

// Write atomically and durably replaces a file, with mode 0600. It creates
// missing directories.
func Write(path string, data []byte) error { return fileAt(path).apply(change{data: data}, false) }

// Save is like Write, but leaves the data to [Retry] if it fails. The caller must
// not modify data afterwards.
func Save(path string, data []byte) error { return fileAt(path).apply(change{data: data}, true) }

// SaveOrFlag is Save for a file whose old contents may allow too much. Until the new ones
// are written, [Outdated] returns true, also in the next process.
func SaveOrFlag(path string, data []byte) error {
	return fileAt(path).apply(change{data: data, flag: true}, true)
}

// outdatedSuffix names an empty file, which fits on a full disk.
const outdatedSuffix = ".outdated"

// Outdated reports whether a file may have missed a SaveOrFlag.
func Outdated(path string) bool {
	_, err := os.Lstat(path + outdatedSuffix)
	return err == nil || ReadOnly(path)
}

// Remove removes a file if it exists, and leaves that to [Retry] if it fails.
func Remove(path string) error { return fileAt(path).apply(change{remove: true}, true) }

// Mark saves an empty file, or removes it.
func Mark(path string, present bool) error { return fileAt(path).apply(change{remove: !present}, true) }

// Unwritable reports whether err comes from a full, read-only or failing disk.
func Unwritable(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) || errors.Is(err, syscall.EROFS) ||
		errors.Is(err, syscall.EIO)
}

// ReadOnly reports whether a file is on a read-only file system. Its writer could
// then not even remove it when it became outdated.
func ReadOnly(path string) bool {
	const writeOK = 2
	return errors.Is(syscall.Access(path, writeOK), syscall.EROFS)
}

type change struct {
	data   []byte
	remove bool
	// flag is set by SaveOrFlag.
	flag bool
}

func (c change) applyTo(path string) error {
	err := c.replace(path)
	switch {
	case c.flag && err != nil:
		_ = os.WriteFile(path+outdatedSuffix, nil, 0o600) // On a read-only disk, Outdated needs none.
	case c.flag:
		return change{remove: true}.replace(path + outdatedSuffix)
	}
	return err
}

func (c change) replace(path string) error {
	if c.remove {
		// On a read-only file system, removing a missing file fails with EROFS.
		if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return os.Remove(path)
	}
	err := atomicfile.MkdirAll(filepath.Dir(path), 0o700)
	if err == nil {
		err = atomicfile.Write(path, c.data, 0o600)
	}
	if Unwritable(err) {
		if old, failed := os.ReadFile(path); failed == nil && bytes.Equal(old, c.data) {
			return nil
		}
	}
	return err
}
