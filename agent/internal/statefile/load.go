package statefile

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
)

// rule is what an agent does about a file that it cannot read.
type rule string

const (
	// ignore starts without the file. It is for files that protect nothing.
	ignore rule = "ignore"
	// wait holds back what the file protects, until its source has been read. The caller of
	// Load must do that unless the file is intact.
	wait rule = "wait"
	// stop refuses to start. It is for files that have no other source.
	stop rule = "stop"
)

// kind says what damage to a state file means.
type kind struct {
	rule rule
	// effect tells an operator what follows from damage or, for stop, what to do.
	effect string
}

// Load reads a file of a kind that kinds.go declares, and passes its contents to decode.
// intact is false if it is missing or damaged. Damage is an error if the kind's rule is
// stop, and is otherwise logged.
func Load(kindName, path string, log *slog.Logger, decode func([]byte) error) (intact bool, err error) {
	k, declared := kinds[kindName]
	if !declared {
		panic("statefile: no rule for damage to " + kindName)
	}

	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err == nil {
		err = decode(data)
	}

	switch {
	case err == nil:
		return true, nil
	case k.rule == stop:
		return false, fmt.Errorf("%s is corrupt: %w; %s", path, err, k.effect)
	}
	log.Warn("a state file is damaged; "+k.effect, "file", path, "error", err)
	return false, nil
}

// JSON returns a decoder for Load that changes *into only if all of the file is valid.
func JSON[T any](into *T) func([]byte) error {
	return func(data []byte) error {
		var value T
		if err := json.Unmarshal(data, &value); err != nil {
			return err
		}
		*into = value
		return nil
	}
}

// usedSuffix names an empty file beside one that protects something. Having no contents,
// it survives what damages the other.
const usedSuffix = ".used"

// MarkUsed records whether the file at path has anything to protect.
func MarkUsed(path string, used bool) error {
	if WasUsed(path) == used {
		return nil
	}
	return Mark(path+usedSuffix, used)
}

// WasUsed reports whether a missing or damaged file had something. An empty etcd must
// then not be taken at its word.
func WasUsed(path string) bool {
	_, err := os.Lstat(path + usedSuffix)
	return err == nil
}
