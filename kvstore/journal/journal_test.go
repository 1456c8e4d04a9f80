package journal

import (
	"bytes"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// node starts runs in one directory.
type node struct {
	t    *testing.T
	path string
	run  Run
}

func newNode(t *testing.T) *node {
	return &node{t: t, path: filepath.Join(t.TempDir(), "journals"), run: Run{Kernel: "boot/1"}}
}

func (n *node) start() *Dir {
	n.t.Helper()
	n.run.Incarnation++
	d, err := OpenDir(n.path, n.run, n.run.Incarnation-1, slog.New(slog.DiscardHandler))
	if err != nil {
		n.t.Fatal(err)
	}
	return d
}

func (n *node) open(d *Dir) *Journal {
	j := d.Open("cluster-west", "owner")
	n.t.Cleanup(j.Close)
	return j
}

func (n *node) file() string { return filepath.Join(n.path, "cluster-west") }

// saved starts a run that saves a=1 and b=2, and does not close its journal.
func (n *node) saved() *Journal {
	j := n.open(n.start())
	j.Reset()
	j.Put("a", []byte("0"))
	j.Put("gone", nil)
	j.Commit(6)
	j.Put("a", []byte("1"))
	j.Put("b", []byte("2"))
	j.Delete("gone")
	j.Commit(7)
	return j
}

// contents returns nil if nothing can be loaded.
func contents(j *Journal) map[string]string {
	entries, _, ok := j.Load()
	if !ok {
		return nil
	}
	all := map[string]string{}
	for _, e := range entries {
		all[e.Key] = string(e.Value)
	}
	return all
}

func TestACrashKeepsExactlyTheCommittedChanges(t *testing.T) {
	n := newNode(t)
	j := n.saved()
	j.Delete("a")
	j.Put("large", make([]byte, 3*bufferSize)) // reaches the file

	j = n.open(n.start())
	if _, revision, _ := j.Load(); revision != 7 || !maps.Equal(contents(j), map[string]string{"a": "1", "b": "2"}) {
		t.Fatalf("revision %d, entries %v", revision, contents(j))
	}
	j.Put("c", []byte("3"))
	j.Commit(8)
	n.start() // a run that fails before it opens the journal
	if got := contents(n.open(n.start())); !maps.Equal(got, map[string]string{"a": "1", "b": "2", "c": "3"}) {
		t.Errorf("after two more runs: %v", got)
	}
	if info, err := os.Stat(n.file()); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("mode of the file: %v, %v", info, err)
	}
}

func TestDamageAnywhereDiscardsTheJournal(t *testing.T) {
	n := newNode(t)
	n.saved().Close()
	good, err := os.ReadFile(n.file())
	if err != nil {
		t.Fatal(err)
	}
	for i := range good {
		flipped := bytes.Clone(good)
		flipped[i] ^= 0x81
		for what, data := range map[string][]byte{"truncated": good[:i], "changed": flipped} {
			if err := os.WriteFile(n.file(), data, 0o600); err != nil {
				t.Fatal(err)
			}
			if got := contents(n.open(n.start())); got != nil {
				t.Fatalf("%s at byte %d: loaded %v", what, i, got)
			}
		}
	}
}

func TestAJournalThatMayHaveMissedChangesIsNotLoaded(t *testing.T) {
	for what, next := range map[string]func(*node, *Journal) *Journal{
		"an agent ran that wrote no journal": func(n *node, _ *Journal) *Journal {
			n.run.Incarnation++
			return n.open(n.start())
		},
		"the node rebooted": func(n *node, _ *Journal) *Journal {
			n.run.Kernel = "another boot/1"
			return n.open(n.start())
		},
		"its source changed": func(n *node, _ *Journal) *Journal { return n.start().Open("cluster-west", "another") },
		"its source was replaced within a run": func(n *node, _ *Journal) *Journal {
			d := n.start()
			n.open(d).Close()
			return n.open(d)
		},
		"it was not retained": func(n *node, _ *Journal) *Journal {
			n.start().Retain("cluster-", func(name string) bool { return name == "east" })
			return n.open(n.start())
		},
		"a write failed": func(n *node, j *Journal) *Journal {
			j.file.Close()
			j.Put("a", []byte("missed"))
			j.Commit(8)
			j.Put("c", []byte("3"))
			j.Commit(9)
			return n.open(n.start())
		},
		"it was being replaced": func(n *node, j *Journal) *Journal {
			j.Reset()
			j.Put("large", make([]byte, 3*bufferSize))
			return n.open(n.start())
		},
	} {
		n := newNode(t)
		if got := contents(next(n, n.saved())); got != nil {
			t.Errorf("%s: loaded %d entries", what, len(got))
		}
		if _, err := os.Stat(n.file()); err == nil {
			t.Errorf("%s: the file remains", what)
		}
	}
}

func TestCompactionBoundsTheFileAndLosesNothing(t *testing.T) {
	n := newNode(t)
	random := rand.New(rand.NewPCG(1, 2))
	j := n.saved()
	want := map[string]string{"a": "1", "b": "2"}
	compactions := 0
	during := 0
	for i := range 8000 {
		if key := fmt.Sprint("key", random.IntN(200)); random.IntN(4) == 0 {
			delete(want, key)
			j.Delete(key)
		} else {
			want[key] = fmt.Sprint(i, strings.Repeat("x", 1000))
			j.Put(key, []byte(want[key]))
		}
		if c := j.compaction; c != nil {
			during++
			if during%20 == 0 {
				<-c.done
			}
		}
		before := j.Size()
		j.Commit(int64(i))
		if j.Size() < before {
			compactions++
			if !maps.Equal(contents(j), want) {
				t.Fatalf("compaction %d changed the entries", compactions)
			}
		}
		if j.Size() > 2*compactSlack {
			t.Fatalf("200 entries take %d bytes", j.Size())
		}
	}
	j.Close()
	if files, _ := os.ReadDir(n.path); compactions < 3 || len(files) != 2 {
		t.Errorf("%d compactions left the files %v", compactions, files)
	}
	if !maps.Equal(contents(n.open(n.start())), want) {
		t.Error("the next run loads other entries")
	}
}

func BenchmarkChange(b *testing.B) {
	for _, entries := range []int{1000, 1_000_000} {
		b.Run(fmt.Sprint(entries), func(b *testing.B) {
			d, err := OpenDir(b.TempDir(), Run{}, 0, slog.Default())
			if err != nil {
				b.Fatal(err)
			}
			j := d.Open("cluster-west", "")
			value := make([]byte, 150)
			i := 0
			defer j.Close()
			put := func() {
				j.Put(fmt.Sprint("causeway/v1/addresses/west/", i%entries), value)
				i++
			}
			for j.Reset(); i < entries; {
				put()
			}
			j.Commit(1)
			for b.Loop() {
				put()
				j.Commit(1)
			}
		})
	}
}

func TestFillingInPartsDoesNotCompact(t *testing.T) {
	n := newNode(t)
	j := n.open(n.start())
	value := make([]byte, 32<<10)
	j.Reset()
	for i := range 2 * compactSlack / len(value) {
		j.Put(fmt.Sprint(i), value)
		j.CommitPart(1)
		if j.compaction != nil {
			t.Fatalf("a compaction started after %d entries", i+1)
		}
	}
	if got, want := len(contents(j)), 2*compactSlack/len(value); got != want {
		t.Errorf("%d entries, want %d", got, want)
	}
}

func TestADurableJournalSurvivesPowerCuts(t *testing.T) {
	n := newNode(t)
	n.run.Durable = true
	j := n.saved()
	synced := j.Size()
	j.Put("torn", []byte("value"))
	j.Commit(8)
	whole, err := os.ReadFile(n.file())
	if err != nil {
		t.Fatal(err)
	}
	reboot := func(onDisk []byte) *Journal {
		if err := os.WriteFile(n.file(), onDisk, 0o600); err != nil {
			t.Fatal(err)
		}
		n.run.Kernel += "1"
		return n.open(n.start())
	}
	for size := int(synced); size < len(whole); size++ {
		j = reboot(whole[:size])
		j.Put("c", []byte("3"))
		j.Commit(9)
		if got := contents(n.open(n.start())); !maps.Equal(got, map[string]string{"a": "1", "b": "2", "c": "3"}) {
			t.Fatalf("with %d of %d bytes on disk: %v", size, len(whole), got)
		}
	}
	damaged := bytes.Clone(whole[:synced])
	damaged[synced-1]++
	if got := contents(reboot(damaged)); got != nil {
		t.Errorf("a damaged journal has %v", got)
	}
	n.run.Incarnation++
	if got := contents(reboot(whole)); got != nil {
		t.Errorf("after a run without journals: %v", got)
	}
}
