package launch

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"fermata/cmd/internal/container/pid1/environ"
	"fermata/cmd/internal/container/pid1/process"
	"fermata/cmd/internal/container/plan"
	"fermata/cmd/internal/surroundings"
	"fermata/internal/atomicfile"
)

// environment returns the variables of the command. It changes image.
func environment(s surroundings.Surroundings, image surroundings.Variables) (surroundings.Variables, error) {
	image["PATH"] += ":" + plan.Tools
	evaluated, err := evaluate(s.Evaluated, image)
	if err != nil {
		return nil, err
	}

	env := maps.Clone(image)
	for name, value := range s.Inherited {
		if own, has := image[name]; !has {
			env[name] = value
		} else if own == "" && s.User != nil { // as Apptainer does
			delete(env, name)
		}
	}
	for _, name := range s.Unset {
		delete(env, name)
	}
	maps.Copy(env, s.Overriding)
	if before := evaluated["PREPEND_PATH"]; before != "" {
		env["PATH"] = before + ":" + env["PATH"]
	}
	if behind := evaluated["APPEND_PATH"]; behind != "" {
		env["PATH"] += ":" + behind
	}
	delete(evaluated, "PREPEND_PATH")
	delete(evaluated, "APPEND_PATH")
	if evaluated["LD_LIBRARY_PATH"] != "" { // as Apptainer does
		evaluated["LD_LIBRARY_PATH"] += ":" + environ.Libraries
	}
	maps.Copy(env, evaluated)
	env["PATH"] = withOurs(env["PATH"])
	return env, nil
}

func isExpanded(value string) bool { return strings.ContainsAny(value, "$`\\") }

// evaluate expands values as between double quotes.
func evaluate(values, with surroundings.Variables) (surroundings.Variables, error) {
	result := maps.Clone(values)
	for name, value := range values {
		if !isExpanded(value) {
			continue
		}
		script := `printf %s "` + strings.ReplaceAll(value, `"`, `\"`) + `"`
		shell := exec.Command(process.Shell("/bin/bash", "/bin/sh"), "-c", script)
		shell.Env, shell.Stderr = with.List(), os.Stderr
		expanded, err := shell.Output()
		if err != nil {
			return nil, fmt.Errorf("expand the value of %s: %w", name, err)
		}
		result[name] = string(expanded)
	}
	return result, nil
}

func withoutOurs(path string) []string {
	return slices.DeleteFunc(filepath.SplitList(path), func(dir string) bool {
		return dir == plan.JobCommands || dir == plan.Commands || dir == plan.Tools
	})
}

// withOurs returns a PATH that begins with the commands of a job, and ends with BusyBox.
func withOurs(path string) string {
	first := []string{plan.JobCommands, plan.Commands}
	return strings.Join(slices.Concat(first, withoutOurs(path), []string{plan.Tools}), ":")
}

// keepHosts puts the job's host file into a directory where all can read it, and makes all variables that have named it
// name the copy.
func keepHosts(env surroundings.Variables, hosts []byte, dir string) error {
	sum := sha256.Sum256(hosts)
	old, copied := env[surroundings.HostFile], fmt.Sprintf("%s/hosts-%x", dir, sum[:8])
	for name, value := range env {
		if value == old {
			env[name] = copied
		}
	}
	if _, err := os.Stat(copied); err == nil {
		return nil
	}
	return writePublic(copied, hosts)
}

func writePublic(path string, content []byte) error {
	return atomicfile.Fill(path, atomicfile.Options{}, func(f *os.File) error {
		if err := f.Chmod(0o644); err != nil {
			return err
		}
		_, err := f.Write(content)
		return err
	})
}
