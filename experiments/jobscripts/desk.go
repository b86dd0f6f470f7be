package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"time"

	"fermata/experiments/deb"
	"fermata/experiments/internal/tree"
	"fermata/experiments/slurmsite"
)

// inputTime is that of all inputs.
var inputTime = time.Date(2020, time.February, 3, 4, 5, 6, 0, time.UTC)

// desk is a user's part of the centre. The two arms of a script use it in turn, so they have the same paths.
type desk struct {
	*centre
	user string
}

func (d desk) home() string    { return "/home/" + d.user }
func (d desk) project() string { return "/srv/" + d.user }
func (d desk) dir() string     { return d.project() + "/run" }

// lay replaces all that the user has by the files of a script.
func (d desk) lay(ctx context.Context, s script) error {
	roots := []string{d.Outside(d.home()), d.Outside(d.project())}
	if _, err := deb.Output(ctx, "", "find", append(roots, "-mindepth", "1", "-delete")...); err != nil {
		return err
	}
	err := errors.Join(os.Mkdir(d.Outside(d.dir()), 0o755), os.Mkdir(d.Outside(d.project()+"/scratch"), 0o755))
	write := func(name string, data []byte, mode fs.FileMode) {
		if rest, atHome := strings.CutPrefix(name, "~/"); atHome {
			name = d.Outside(path.Join(d.home(), rest))
		} else {
			name = d.Outside(path.Join(d.dir(), name))
		}
		err = errors.Join(err, os.MkdirAll(filepath.Dir(name), 0o755), os.WriteFile(name, data, mode))
	}
	for _, f := range s.files {
		if strings.HasPrefix(string(f.Data), "#!") {
			write(f.Name, f.Data, 0o755)
		} else {
			write(f.Name, f.Data, 0o644)
		}
	}
	for name, program := range d.programs {
		if s.runs(name) {
			write(name, program, 0o755)
		}
	}
	uid := d.UID(d.user)
	for _, root := range roots {
		err = errors.Join(err, filepath.WalkDir(root, func(name string, _ fs.DirEntry, err error) error {
			return errors.Join(err, os.Chown(name, uid, uid), os.Chtimes(name, inputTime, inputTime))
		}))
	}
	return err
}

// submit submits a batch script, which is not among the user's files, and returns the job and its tasks.
func (d desk) submit(ctx context.Context, batch string) (slurmsite.Job, []slurmsite.Job, error) {
	line := append([]string{"--chdir", d.dir(), "PROJECT=" + d.project(), "LOGNAME=" + d.user}, modules...)
	line = append(line, "sh", "-c", `umask 022; printf %s "$0" | sbatch --parsable --job-name=script`, batch)
	job, err := d.Submit(ctx, d.user, line...)
	if err != nil {
		return job, nil, err
	}
	tasks, err := job.Tasks(ctx)
	return job, tasks, err
}

// batchOf returns the batch script with Fermata. Without an installation, emulation must be asked for.
func (d desk) batchOf(s script) string {
	if d.Rootless() {
		return strings.ReplaceAll(s.batch, "fermata run ", "fermata run --accel tcg ")
	}
	return s.batch
}

// dropPrivate removes the private directory of a job without an installation. Only a script that fails may have left
// checkpoints there.
func (d desk) dropPrivate(s script) error {
	if !d.Rootless() {
		return nil
	}
	dir := d.Outside(d.home() + "/.fermata")
	if left, _ := filepath.Glob(dir + "/jobs/*/*"); len(left) > 0 && s.status == 0 { // the pattern is valid
		return fmt.Errorf("the job has left %v", left)
	}
	return os.RemoveAll(dir)
}

// output returns what a task has printed so far.
func (d desk) output(task slurmsite.Job) string {
	var all []byte
	for _, ending := range []string{".out", ".err"} {
		text, _ := os.ReadFile(d.Outside(d.dir() + "/slurm-" + task.ID + ending)) // it may have none
		all = append(all, text...)
	}
	return string(all)
}

// read returns all that the user has.
func (d desk) read() (tree.Tree, error) {
	all := tree.Tree{}
	for _, root := range []string{d.home(), d.project()} {
		files, err := tree.Read(d.Outside(root))
		if err != nil {
			return nil, err
		}
		for name, f := range files {
			all[path.Join(root, name)] = f
		}
	}
	return all, nil
}
