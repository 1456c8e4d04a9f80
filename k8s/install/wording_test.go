package install

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"causeway/internal/installopt"
)

var spelledFlag = regexp.MustCompile(`--([a-z0-9]+(?:-[a-z0-9]+)*)`)

// installFlagIn returns the first flag in a text for which a Helm user needs a value, or "".
func installFlagIn(text string) string {
	for _, match := range spelledFlag.FindAllStringSubmatch(text, -1) {
		if installopt.ByFlag(match[1]).Value != "" {
			return match[0]
		}
	}
	return ""
}

// The chart's setup Job prints the installer's messages, and its users cannot pass flags.
func TestMessagesNameOptionsAsData(t *testing.T) {
	files := token.NewFileSet()
	err := filepath.WalkDir(".", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}

		file, err := parser.ParseFile(files, path, nil, 0)
		if err != nil {
			return err
		}
		ast.Inspect(file, func(n ast.Node) bool { return checkWording(t, files, n) })
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// checkWording checks one node of a source file, and reports whether its children need a check.
func checkWording(t *testing.T, files *token.FileSet, n ast.Node) bool {
	switch n := n.(type) {
	case *ast.ValueSpec:
		return !strings.HasSuffix(n.Names[0].Name, "Flag") // It is an argument of a container.

	case *ast.CallExpr:
		switch types.ExprString(n.Fun) {
		case "helmvalues.Either":
			return false
		case "helmvalues.Name", "helmvalues.Setting", "helmvalues.PassWith":
			if flag := stringLiteral(n.Args[0]); flag != "" && installopt.ByFlag(flag).Value == "" {
				t.Errorf("%s: no option has the flag %q", files.Position(n.Pos()), flag)
			}
		}

	case *ast.BasicLit:
		if flag := installFlagIn(stringLiteral(n)); flag != "" {
			t.Errorf("%s: the text spells %s: use helmvalues.Name or helmvalues.Setting", files.Position(n.Pos()), flag)
		}
	}
	return true
}

// stringLiteral returns "" for any other expression.
func stringLiteral(e ast.Expr) string {
	text, _ := strconv.Unquote(types.ExprString(e))
	return text
}

func TestValuesFileNamesNoFlags(t *testing.T) {
	for _, o := range installopt.All {
		if flag := installFlagIn(o.Description()); flag != "" {
			t.Errorf("values.yaml describes %s with the flag %s: give it a +doc that names the value", o.Value, flag)
		}
	}
}
