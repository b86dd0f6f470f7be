package container_test

import (
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/container/imagetest"
	"fermata/cmd/internal/verb"
	"fermata/protocol/fault"
)

func TestPull_RestoresOnlyTheSameBytes(t *testing.T) {
	same, other := imagetest.NewLayout(t), imagetest.NewLayout(t)
	same.Add("a", imagetest.Layer("solve=1"))
	other.Add("a", imagetest.Layer("solve=2"))
	path, err := pull(t, same.Dir)
	must(t, err)
	must(t, os.RemoveAll(filepath.Dir(filepath.Dir(path))))
	restore := func(source string) error {
		root := &cobra.Command{Use: app.Name, SilenceErrors: true, SilenceUsage: true}
		env := &app.Env{Stdout: io.Discard, Stderr: io.Discard, Getenv: os.Getenv}
		root.AddCommand(containerCommand(&verb.Operator{Env: env}))
		root.SetArgs([]string{"container", "pull", source, "--restore", path})
		return root.ExecuteContext(t.Context())
	}
	if err := restore(other.Dir); fault.ClassOf(err) != fault.Mismatch {
		t.Errorf("from another image: %v", err)
	}
	must(t, restore(same.Dir))
	_, err = os.Stat(path)
	must(t, err)
}
