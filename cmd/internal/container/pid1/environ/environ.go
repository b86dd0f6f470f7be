// Package environ makes the variables of an image's programs, as Docker or Apptainer would.
package environ

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"fermata/cmd/internal/container/plan"
	"fermata/cmd/internal/surroundings"
)

// Libraries is the directory that Apptainer puts at the end of LD_LIBRARY_PATH.
const Libraries = "/.singularity.d/libs"

// launchers make Open MPI 4 and 5, MPICH and Intel MPI use our ssh, whatever becomes of PATH.
var launchers = []string{
	"OMPI_MCA_plm_rsh_agent", "PRTE_MCA_plm_ssh_agent", "HYDRA_LAUNCHER_EXEC", "I_MPI_HYDRA_BOOTSTRAP_EXEC",
}

// Recipe is all that the variables are made of. The init stores it, so that a job's command gets them from there, and
// not through the shells that have started it.
type Recipe struct {
	plan.Environment
	Hostname string `json:"hostname"`
	Home     string `json:"home"`
	Action   string `json:"action"` // the command of Apptainer that would do the same
}

// Store writes the recipe for root and one user, because it may have secrets.
func (r Recipe) Store(uid uint32) error {
	encoded, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return errors.Join(os.WriteFile(plan.Recipe, encoded, 0o400), os.Chown(plan.Recipe, int(uid), -1))
}

// Load returns what Store has written.
func Load() (r Recipe, _ error) {
	encoded, err := os.ReadFile(plan.Recipe)
	if err != nil {
		return r, err
	}
	return r, json.Unmarshal(encoded, &r)
}

// Make returns the variables. The scripts of a SIF run in this process, and may change its umask.
func (r Recipe) Make(ctx context.Context, stdout, stderr io.Writer) (v surroundings.Variables, err error) {
	v = surroundings.Variables{"PATH": plan.UsualPath, "HOSTNAME": r.Hostname, "HOME": r.Home}
	for _, name := range launchers {
		v[name] = plan.Commands + "/ssh"
	}
	maps.Copy(v, surroundings.Parse(r.OfImage))
	v["HOME"] = cmp.Or(v["HOME"], r.Home)
	if r.Apptainer {
		if v, err = r.asApptainer(ctx, v, stdout, stderr); err != nil {
			return nil, err
		}
	}
	maps.Copy(v, surroundings.Parse(r.OfSpec))
	return v, nil
}

// asApptainer follows version 1.4 (its action_script.sh).
func (r Recipe) asApptainer(ctx context.Context, v surroundings.Variables, stdout, stderr io.Writer) (
	_ surroundings.Variables, err error,
) {
	v["HOME"], v["APPTAINER_COMMAND"], v["APPTAINER_APPNAME"] = r.Home, r.Action, ""
	for _, prefix := range []string{"APPTAINER_", "SINGULARITY_"} {
		v[prefix+"CONTAINER"], v[prefix+"NAME"] = r.Source, filepath.Base(r.Source)
		v[prefix+"ENVIRONMENT"] = scriptDir + "/91-environment.sh"
		if r.App != "" {
			v[prefix+"APPNAME"] = r.App
		}
	}
	if !r.Scripts { // those that Apptainer would have written
		v["PATH"] = withUsual(v["PATH"])
		v["LD_LIBRARY_PATH"] = strings.TrimPrefix(v["LD_LIBRARY_PATH"]+":"+Libraries, ":")
	} else if err := checkApp(r.App); err != nil {
		return nil, err
	} else if v, err = runScripts(ctx, v, stdout, stderr); err != nil {
		return nil, fmt.Errorf("read the image's environment: %w", err)
	}
	if v["PS1"] == "" {
		v["PS1"] = "Apptainer> "
	}
	if v["PROMPT_COMMAND"] == "" {
		v["PROMPT_COMMAND"] = `PS1="` + v["PS1"] + `"; unset PROMPT_COMMAND`
	}
	v["PWD"], err = os.Getwd()
	return v, err
}

// withUsual appends the usual directories that a PATH lacks.
func withUsual(path string) string {
	dirs := filepath.SplitList(path)
	for _, dir := range filepath.SplitList(plan.UsualPath) {
		if !slices.Contains(dirs, dir) {
			dirs = append(dirs, dir)
		}
	}
	return strings.Join(dirs, ":")
}

func checkApp(app string) error {
	if app == "" {
		return nil
	}
	apps, _ := os.ReadDir(plan.Apps) // an image without apps lacks it
	var names []string
	for _, a := range apps {
		names = append(names, a.Name())
	}
	switch {
	case slices.Contains(names, app):
		return nil
	case names == nil:
		return fmt.Errorf("the image has no apps, so it cannot run %q", app)
	}
	return fmt.Errorf("the image has no app %q, but only %s", app, strings.Join(names, ", "))
}
