package realnodes

import (
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"

	"causeway/testbed/internal/kubeadm"
)

// postgresImage is what examples/application uses.
const postgresImage = "docker.io/library/postgres:15"

var linkedLibrary = regexp.MustCompile(`\s(/usr)?(/lib\S+) \(`)

// loadPostgreSQL stands in for the official image with Debian's programs from a
// directory, because the nodes are offline.
func (b bed) loadPostgreSQL(bin string) {
	// PostgreSQL needs a name for its user, which has this ID in the official image.
	passwd := filepath.Join(b.t.TempDir(), "passwd")
	b.must(os.WriteFile(passwd, []byte("root:x:0:0::/:/bin/sh\npostgres:x:999:999::/:/bin/sh\n"), 0o644))
	files := map[string]string{"etc/passwd": passwd}

	// The server looks for its modules in ../lib.
	home := filepath.Dir(bin)
	ldd := exec.CommandContext(b.t.Context(), "ldd")
	for _, file := range []string{
		"bin/initdb", "bin/pg_basebackup", "bin/pg_ctl", "bin/pg_isready", "bin/postgres", "bin/psql",
		"lib/dict_snowball.so", "lib/libpqwalreceiver.so", "lib/plpgsql.so",
	} {
		source := filepath.Join(home, file)
		files["usr/local/"+file] = source
		ldd.Args = append(ldd.Args, source)
	}

	// The machine's C library replaces the image's. BusyBox is static, so it still runs.
	linked, err := kubeadm.Output(ldd)
	b.must(err)
	for _, library := range linkedLibrary.FindAllStringSubmatch(linked, -1) {
		files["usr"+library[2]] = library[1] + library[2]
	}

	shared := filepath.Join("/usr/share/postgresql", filepath.Base(home))
	b.must(filepath.WalkDir(shared, func(file string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() {
			files[file] = file
		}
		return err
	}))

	b.must(b.LoadImage(b.t.Context(), kubeadm.Image{Name: postgresImage, Files: files}))
}
