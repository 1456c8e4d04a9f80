package l7

import (
	"crypto/sha256"
	"debug/elf"
	"encoding/hex"
	"fmt"
	"io"
	"os"
)

// BuildID identifies the running binary, even if its file has been replaced.
func BuildID() (string, error) { return BuildIDOf("/proc/self/exe") }

// BuildIDOf returns the [BuildID] of the binary at path: the first half of the
// SHA-256 of its ELF section .note.go.buildid, or of the whole file if it has
// none. Always hashing the 100 MB file would take a fifth of the agent's
// startup time.
func BuildIDOf(path string) (string, error) {
	file, err := os.Open(path)
	if err != nil {
		return "", fmt.Errorf("read the binary: %w", err)
	}
	defer file.Close()
	var content io.Reader = file
	if program, err := elf.NewFile(file); err == nil {
		if note := program.Section(".note.go.buildid"); note != nil && note.Size > minBuildNote {
			content = note.Open()
		}
	}

	sum := sha256.New()
	if _, err := io.Copy(sum, content); err != nil {
		return "", fmt.Errorf("read the binary %s: %w", path, err)
	}
	return hex.EncodeToString(sum.Sum(nil)[:16]), nil
}

// minBuildNote is the size in bytes of an empty note: three numbers and the
// name "Go".
const minBuildNote = 3*4 + 4
