package transit

import (
	"io"
	"io/fs"
	"os"

	"causeway/internal/atomicfile"
)

// The transit process reads its directory and configuration through its group,
// and can write neither. If the agent may not set that group, the files stay
// private, and the process reports that it cannot read them.

// owned is a file whose group and mode can be changed.
type owned interface {
	Chown(uid, gid int) error
	Chmod(fs.FileMode) error
}

func share(file owned, mode fs.FileMode) {
	if file.Chown(-1, UID) == nil {
		_ = file.Chmod(mode)
	}
}

// shareDir shares dir, and any configuration that it already has.
func shareDir(dir string) {
	for path, mode := range map[string]fs.FileMode{dir: 0o750, ConfigFile(dir): 0o640} {
		if file, err := os.Open(path); err == nil {
			share(file, mode)
			file.Close()
		}
	}
}

// writeConfig shares the new file before it replaces the old one.
func writeConfig(dir string, data []byte) error {
	return atomicfile.WriteFunc(ConfigFile(dir), 0o600, func(w io.Writer) error {
		if file, ok := w.(owned); ok {
			share(file, 0o640)
		}
		_, err := w.Write(data)
		return err
	})
}
