package machine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/config"
	"fermata/cmd/internal/daemon"
	"fermata/cmd/internal/doctor"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/render"
	"fermata/cmd/internal/rootless"
	"fermata/cmd/internal/verb"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
)

func newDoctorCommand(env *app.Env) *cobra.Command {
	var cfg doctor.Config
	var format render.Format
	var certs, dir, private string
	var noGuest bool
	var repo repositoryFlags
	c := &cobra.Command{
		Use:   "doctor",
		Short: "Check this machine for problems and suggest fixes",
		Long: `Check whether this machine can run a node, and say how to fix each problem. If a
check is marked fail!, a daemon cannot work here, and the exit status is 7
(unavailable). It works beside running daemons.

Run as root, it checks the machine for an installation. Run as an ordinary user,
it says whether you can run jobs and a lab without root, and checks your private
directory. It ends with the lines to send to the administrator, if you lack KVM
or live checkpoints. It then reads no daemon's settings, unless you give --dir.

The command launches a small guest, takes checkpoints and restarts it. For that,
it starts an agent of its own with the settings in agent.yaml, and removes
everything afterwards. This takes a few seconds; --no-guest leaves it out.

For agent.yaml and coordinator.yaml, it makes the checks of "fermata agent
--check" and "fermata coordinator --check". It also checks when certificates
expire: those in the directory --certs and those that the daemons use. For
containers, it checks the kernel, the cache and the programs that they need.

It names the file system of each repository, and checks its mount options, locks
and quotas. That includes the repository of --lab or FERMATA_LAB, and the
directory of --repository or FERMATA_REPOSITORY. That directory need not exist
yet, but the one above it must. What only the environment names does not affect
the exit status.`,
		Example: `  fermata doctor
  fermata doctor --boot-kernel /boot/vmlinuz-$(uname -r)
  fermata doctor --no-guest --repository /scratch/fermata
  fermata doctor -o json | jq '.checks[] | select(.status != "ok")'`,
		Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			if cfg.BootKernel != "" {
				if _, err := os.Stat(cfg.BootKernel); err != nil {
					return fault.Wrap(fault.NotFound, err, "--boot-kernel")
				}
			}
			if _, err := os.Stat(dir); err != nil && c.Flags().Changed("dir") {
				return fault.Wrap(fault.NotFound, err, "--dir")
			}
			if c.Flags().Changed("dir") && !c.Flags().Changed("certs") {
				certs = dir
			}
			cfg.User = os.Geteuid() != 0
			// An installation is not the business of its users, who cannot read its keys.
			withDaemons := !cfg.User || c.Flags().Changed("dir")
			var coordinator config.Coordinator
			if withDaemons {
				// The checks of the daemons report files that cannot be read.
				_ = config.Read(filepath.Join(dir, "coordinator.yaml"), &coordinator)
				_ = config.Read(filepath.Join(dir, "agent.yaml"), &cfg.Agent)
				// If that fails, the checks of the daemons say why.
				_ = cfg.Agent.Source(filepath.Join(dir, "agent.yaml")).Enter()
				_ = coordinator.Source(filepath.Join(dir, "coordinator.yaml")).Enter()
			}
			if withDaemons || certs != remote.ConfigDir {
				cfg.Certificates = certificatesOf(certs, cfg.Agent, coordinator)
			}
			if places := rootless.PlacesOf(env.Getenv); cfg.User {
				cfg.Agent.StateDir = config.Path(places.Disk)
				cfg.Agent.MemoryDir = cmp.Or(cfg.Agent.MemoryDir, config.Path(places.Memory))
			}
			if !noGuest {
				var err error
				if cfg.Program, err = os.Executable(); err != nil {
					return fmt.Errorf("find the fermata binary: %w", err)
				}
			}
			if env.Terminal && !noGuest {
				env.Notice("checking this machine with a small guest")
			}
			env.OnInterrupt("the guest of the trial is removed")
			report, err := doctor.Run(c.Context(), cfg)
			if err != nil {
				return app.Cause(c.Context(), fmt.Errorf("check this machine: %w", err))
			}
			var containers doctor.Check
			var ofUser, ofDaemons []doctor.Check
			if cfg.User {
				containers = ownContainerCheck(c.Context(), dir, env.Getenv)
			} else {
				containers = containerCheck(c.Context(), dir, cfg.Agent, env.Getenv)
			}
			if cfg.User || private != "" {
				ofUser = privateChecks(c.Context(), private, env.Getenv)
			}
			if withDaemons {
				ofDaemons = daemonChecks(c.Context(), dir)
			}
			report = doctor.NewReport(slices.Concat(report.Checks, []doctor.Check{containers}, ofUser,
				repo.checks(c.Context(), env.Getenv, len(ofUser)+len(ofDaemons) > 0), ofDaemons))
			if cfg.User {
				report.User = doctor.RightsOf(report)
			}
			if err := c.Context().Err(); err != nil {
				return app.Cause(c.Context(), err)
			}
			if err := render.Write(env.Stdout, format, report); err != nil {
				return err
			}
			if failed := report.Failed(); len(failed) > 0 {
				daemon := "node agent"
				if strings.HasPrefix(failed[0], "coordinator.") { // these checks come last
					daemon = "coordinator"
				} else if !withDaemons {
					daemon = "job"
				}
				return fault.New(fault.Unavailable, "check this machine: no %s can run here until these checks pass: %s",
					daemon, strings.Join(failed, ", "))
			}
			return nil
		},
	}
	c.Flags().StringVar(&cfg.QEMU, "qemu", "", "QEMU `binary` (default: that of the agent)")
	c.Flags().StringVar(&cfg.BootKernel, "boot-kernel", "", "kernel `file` to boot under KVM as a test")
	c.Flags().StringVar(&certs, "certs", certsDir(env), "certificate `directory`")
	c.Flags().StringVar(&dir, "dir", remote.ConfigDir, "config `directory`")
	c.Flags().BoolVar(&noGuest, "no-guest", false, "do not try a guest")
	c.Flags().StringVar(&repo.dir, "repository", "", "also check the file system of this `directory`")
	c.Flags().StringVar(&repo.lab, "lab", "", "also check the repository of this lab `directory`")
	c.Flags().StringVar(&private, "private-dir", "", "check this private `directory`")
	verb.Format(c, &format)
	return c
}

// daemonChecks checks the configuration of each daemon that has one in dir.
func daemonChecks(ctx context.Context, dir string) (all []doctor.Check) {
	for _, d := range []struct {
		name  string
		check func(context.Context, string) []doctor.Check
	}{{"agent", daemon.CheckAgent}, {"coordinator", daemon.CheckCoordinator}} {
		path := filepath.Join(dir, d.name+".yaml")
		if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
			continue
		}
		all = append(all, prefixed(d.name, d.check(ctx, path))...)
	}
	return all
}

// certificatesOf lists the certificate files in dir and those that the daemons of this
// machine use. It leaves out the one for etcd, which another authority has issued.
func certificatesOf(dir string, a config.Agent, c config.Coordinator) []string {
	paths, _ := filepath.Glob(filepath.Join(dir, "*.crt")) // fails only if dir contains a malformed pattern
	// A revoked certificate is meant to expire. Without a list, all count.
	revoked, _ := identity.RevocationsIn(dir)
	paths = slices.DeleteFunc(paths, func(path string) bool {
		cert, err := identity.ReadCertificate(path)
		return err == nil && revoked.Revokes(cert)
	})
	for _, path := range []string{a.Files().Cert, a.Files().CA, c.Files().Cert, c.Files().CA} {
		if path != "" && !slices.Contains(paths, path) {
			paths = append(paths, path)
		}
	}
	ofEtcd := func(path string) bool { return path == string(c.Etcd.Certificate) && path != string(c.Certificate) }
	return slices.DeleteFunc(paths, ofEtcd)
}
