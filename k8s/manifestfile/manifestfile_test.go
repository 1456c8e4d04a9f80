package manifestfile

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"causeway/internal/yamlfile"
)

const service = "apiVersion: v1\nkind: Service\nmetadata:\n  name: shop\n"

func read(t *testing.T, text string) Input {
	t.Helper()
	in, err := Read(t.Context(), []string{"-"}, Options{Stdin: strings.NewReader(text)})
	if err != nil {
		t.Fatal(err)
	}
	return in
}

func TestMistakesNameTheirLineAndCause(t *testing.T) {
	const before = "# comment\n" + service + "---\n"

	for text, want := range map[string]string{
		strings.Replace(service, "  name", "\tname", 1):           "stdin:10: it is indented with a tab",
		strings.Replace(service, "  name", "\u00a0\u00a0name", 1): "stdin:10: it has a no-break space",
		strings.Replace(service, "kind: ", "kind:\u00a0", 1):      "stdin:8: it has a no-break space",
		strings.Replace(service, "shop", "“shop”", 1):             "stdin:10: it has the curly quote “",
		strings.Replace(service, "shop", "{{ .Values.x }}-a", 1):  "stdin:10: it looks like a template",
		strings.Replace(service, "Service", "[Service]", 1):       "stdin:8: kind must be a string",
		service + service:                                          `stdin:12: it has two objects: put a line with "---"`,
		service + "data: {password: s3cret\n":                      "it is not valid YAML near this line",
		service + "data: *s3cret\n":                                "it is not valid YAML",
		"{kind: A}\n{kind: B}\n":                                   "stdin:7: the document ends after this line",
		`{"kind": "A"}` + "\n" + `{"kind": "B",}`:                  "stdin:7: the document ends after this line",
		"  kind: A\n  spec: {}\n from: x\n":                        "stdin:8: the document ends after this line",
		"kind:Service":                                             "stdin:7: it is not a Kubernetes object",
		"apiVersion: v1\nkind: List\nitem: []\n":                   "stdin:7: items must be a list",
		"apiVersion: v1\nkind: List\nitems:\n- {kind: A}\n- 7\n":   "stdin:11: it is not a Kubernetes object",
		strings.Join(strings.Split(service, ""), "\x00") + "\x00a": "UTF-16 without a byte order mark",
	} {
		if got := fmt.Sprint(read(t, before+text).Err()); !strings.Contains(got, want) || strings.Contains(got, "s3cret") {
			t.Errorf("%q:\n got %s\nwant %s", text, got, want)
		}
	}
}

func TestAliasesAndMergesWithinTheLimit(t *testing.T) {
	in := read(t, service+"  labels: &labels {a: b, c: d}\nspec:\n  selector: {<<: *labels, c: e}\n")
	if in.Err() != nil || in.Items[0].Doubt() != nil || !strings.Contains(string(in.Items[0].JSON), `"selector":{"a":"b","c":"e"}`) {
		t.Errorf("got %s: %v, %v", in.Items[0].JSON, in.Err(), in.Items[0].Doubt())
	}
}

func TestLimitsApplyBeforeTheWork(t *testing.T) {
	nested := "a0: &a0 [x, x, x, x, x, x, x, x]\n"
	for i := 1; i < 30; i++ {
		nested += fmt.Sprintf("a%d: &a%[1]d [%s]\n", i, strings.Repeat(fmt.Sprintf("*a%d, ", i-1), 8))
	}
	wide := "a: &a " + strings.Repeat("x", 100<<10) + "\nb: [" + strings.Repeat("*a, ", 1000) + "]\n"
	spread := strings.Repeat("---\na: &a "+strings.Repeat("x", 1000)+"\nb: ["+strings.Repeat("*a, ", 500)+"]\n", 1000)

	for name, test := range map[string]struct{ text, want string }{
		"wide aliases":              {wide, "aliases expand"},
		"nested aliases":            {nested, "aliases expand"},
		"aliases in many documents": {spread, "aliases expand"},
		"an alias of itself":        {"a: &a [*a]\n", "aliases expand"},
		"deep YAML":                 {"a: " + strings.Repeat("[", 9000) + strings.Repeat("]", 9000), "nested deeper"},
		"deep JSON":                 {strings.Repeat("[", 9000) + strings.Repeat("]", 9000), "nested deeper"},
		"endless nesting":           {strings.Repeat("[", 3<<20), "more than 100000"},
		"long YAML":                 {"a: [" + strings.Repeat("a,", 1<<20) + "]", "more than 100000"},
		"long JSON":                 {"[" + strings.Repeat("{},", 1<<20) + "{}]", "200000 values"},
		"too many bytes":            {strings.Repeat("#", 4<<20+1), "limit of 4 MiB"},
	} {
		data := []byte(test.text)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err := Parse(data)
		runtime.ReadMemStats(&after)

		if got := fmt.Sprint(err); !strings.Contains(got, test.want) {
			t.Errorf("%s: got %.200s, want %s", name, got, test.want)
		}
		if allocated := (after.TotalAlloc - before.TotalAlloc) >> 20; allocated > 48 {
			t.Errorf("%s: rejecting it allocates %d MiB", name, allocated)
		}
	}
}

func TestLinkedDirectoriesAreRead(t *testing.T) {
	app := t.TempDir()
	common := t.TempDir()
	if err := errors.Join(
		os.WriteFile(filepath.Join(common, "a.yaml"), []byte(service), 0o600),
		os.Symlink(common, filepath.Join(app, "common")), os.Symlink(app, filepath.Join(common, "loop")),
	); err != nil {
		t.Fatal(err)
	}

	if in, err := Read(t.Context(), []string{app}, Options{}); err != nil || len(in.Items) != 1 {
		t.Errorf("got %+v: %v", in, err)
	}
}

func TestLargeFilesAreNotRead(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"a.yaml", "b.yaml"} {
		file := filepath.Join(dir, name)
		if os.WriteFile(file, nil, 0o600) != nil || os.Truncate(file, 20<<20) != nil {
			t.Fatal("cannot create", file)
		}
	}

	_, err := Read(t.Context(), []string{dir}, Options{Progress: func(text string) { t.Error(text) }})
	if err == nil || !strings.Contains(err.Error(), "b.yaml is larger than the limit of 32 MiB") {
		t.Errorf("got %v", err)
	}
}

// FuzzParse checks that the items are objects within the limits, and that their lines exist.
func FuzzParse(f *testing.F) {
	for _, seed := range []string{
		"# comment\na: 1\n---\n\nkind: b\n...\n--- {c: 1}\n", "\xff\xfea\x00:\x00 \x001\x00\r\x00\n\x00",
		"\ufeff%YAML 1.1\r\n---\r\na: [\r\n", `{"a":1,"a":2} {"kind":"List","items":[{}, [null]]}`, "a: {{ .Values }}\n\x1a",
		"a: &a [x, \xe9]\nb: {<<: {c: *a}, c: *a}\n",
	} {
		f.Add([]byte(seed))
	}

	f.Fuzz(func(t *testing.T, data []byte) {
		items, _ := Parse(data)
		lines := strings.Count(yamlfile.Text(data), "\n") + 1

		for _, it := range items {
			var line int
			if _, err := fmt.Sscanf(it.Source, "line %d", &line); err != nil || line < 1 || line > lines {
				t.Errorf("%q has no %s", data, it.Source)
			}
			if !json.Valid(it.JSON) || it.JSON[0] != '{' || len(it.JSON) > yamlfile.Small.Bytes {
				t.Errorf("%q becomes %q", data, it.JSON)
			}
			it.Explain("", fmt.Errorf("items[0].a: %s", data))
		}
	})
}
