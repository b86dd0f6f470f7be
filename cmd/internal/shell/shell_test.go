package shell_test

import (
	"strings"
	"testing"

	"fermata/cmd/internal/shell"
	"fermata/cmd/internal/shell/shelltest"
)

func TestFailure_NamesTheShellAndNotThisProgram(t *testing.T) {
	_, err := shell.Script{What: "enter it", Body: "cd absent"}.Ask(t.Context(), shelltest.Guest{Home: t.TempDir()})
	if err == nil || !strings.Contains(err.Error(), ": sh: ") {
		t.Errorf("the error is %v", err)
	}
}
