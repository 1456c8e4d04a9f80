package kubeadm

import (
	"archive/tar"
	"bytes"
	"cmp"
	"encoding/json"
	"os"
	"strings"
)

// archive builds a tar file in memory. finish returns the first error.
type archive struct {
	buffer bytes.Buffer
	writer *tar.Writer
	err    error
}

func newArchive() *archive {
	a := &archive{}
	a.writer = tar.NewWriter(&a.buffer)
	return a
}

func (a *archive) record(err error) {
	a.err = cmp.Or(a.err, err)
}

func (a *archive) addDirectory(name string, mode int64) {
	a.record(a.writer.WriteHeader(&tar.Header{Typeflag: tar.TypeDir, Name: name, Mode: mode}))
}

func (a *archive) addSymlink(name, target string) {
	a.record(a.writer.WriteHeader(&tar.Header{Typeflag: tar.TypeSymlink, Name: name, Linkname: target}))
}

func (a *archive) add(name string, content []byte) {
	header := tar.Header{Name: strings.TrimPrefix(name, "/"), Mode: 0o755, Size: int64(len(content))}
	a.record(a.writer.WriteHeader(&header))
	_, err := a.writer.Write(content)
	a.record(err)
}

func (a *archive) addFile(name, source string) {
	content, err := os.ReadFile(source)
	a.record(err)
	a.add(name, content)
}

func (a *archive) addJSON(name string, value any) {
	content, err := json.Marshal(value)
	a.record(err)
	a.add(name, content)
}

func (a *archive) finish() ([]byte, error) {
	a.record(a.writer.Close())
	return a.buffer.Bytes(), a.err
}
