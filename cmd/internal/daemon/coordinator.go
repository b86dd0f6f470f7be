package daemon

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/config"
	"fermata/cmd/internal/lab"
	"fermata/cmd/internal/monitor"
	"fermata/coordinator"
	"fermata/coordinator/etcdembed"
	"fermata/coordinator/history"
	"fermata/coordinator/job"
	"fermata/coordinator/site"
	"fermata/coordinator/tiers"
	"fermata/imageio/repository"
	"fermata/imageio/seal"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/typed"
)

// coordinatorConfig converts the configuration file f to the configuration of the coordinator. It
// also reads the keys, passwords and certificates that f names.
func coordinatorConfig(ctx context.Context, f config.Coordinator, log hclog.Logger) (coordinator.Config, error) {
	key, err := f.Repository.Key.Load(ctx)
	if err != nil {
		return coordinator.Config{}, err
	}
	cfg, err := coordinatorSettings(f, log)
	if err != nil {
		return cfg, err
	}
	cfg.Repository.Key = key
	if cfg.Etcd, err = externalEtcd(f); err != nil {
		return cfg, err
	}
	if !f.Plaintext {
		if cfg.Identity, err = daemonIdentity(identity.RoleCoordinator, "NAME", f.Files()); err != nil {
			return cfg, err
		}
	}
	cfg.Etcd.Embedded = embeddedEtcd(f, cfg.Identity, log)
	return cfg, nil
}

// coordinatorSettings converts the settings of f that name no file to read.
func coordinatorSettings(f config.Coordinator, log hclog.Logger) (coordinator.Config, error) {
	cfg := coordinator.Config{
		Listen: f.Listen, Advertise: f.Advertise, Plaintext: f.Plaintext, WebListen: f.Web.Listen,
		Repository: repository.Config{Dir: string(f.Repository.Dir)},
		PurgeAge:   f.PurgeAge, UpkeepCallsPerSecond: f.UpkeepCallsPerS,
		Writers: f.Writers, NodeLeaseTTL: f.NodeLeaseTTL, JobExpiry: f.JobExpiry, Timeouts: coordinator.Timeouts(f.Timeouts.Timeouts), Logger: log,
	}
	limits := f.JobLimits
	if limits.RepositoryMiB < 0 || limits.OverlayMiB < 0 || limits.TierMiB < 0 {
		return cfg, fault.New(fault.Invalid, "job_limits: tier_mib, repository_mib and overlay_mib must not be negative")
	}
	cfg.JobLimits = job.Limits{
		Clusters: limits.Clusters, Checkpoints: limits.Checkpoints,
		RepositoryBytes: uint64(limits.RepositoryMiB) << 20, OverlayBytes: uint64(limits.OverlayMiB) << 20,
		Tiers: tiers.Limits{Every: limits.Transient, Bytes: uint64(limits.TierMiB) << 20},
	}
	cfg.Verify.Every, cfg.FenceCommand = f.Verify.Every, site.Command(f.Fence)
	if part := f.Verify.Part; part != "" {
		var err error
		parts, isPart := strings.CutPrefix(part, "1/")
		if cfg.Verify.Parts, err = strconv.Atoi(parts); err != nil || !isPart || cfg.Verify.Parts < 1 {
			return cfg, fault.New(fault.Invalid, "verify: part: %q, want a fraction such as 1/7", part)
		}
	}
	for _, hook := range f.OnEvent {
		cfg.OnEvent = append(cfg.OnEvent, history.Hook{Kinds: hook.Events, Command: site.Command(hook.Command)})
	}
	if former := f.Timeouts.Describe; former != nil {
		if f.Timeouts.Status != 0 {
			return cfg, fault.New(fault.Invalid, "timeouts: describe is the former name of status, and both are set; remove describe")
		}
		log.Warn("the key timeouts.describe is now called timeouts.status")
		cfg.Timeouts.Status = *former
	}
	return cfg, nil
}

// embeddedEtcd returns the configuration of the embedded etcd, or nil if f has none.
func embeddedEtcd(f config.Coordinator, id *identity.Identity, log hclog.Logger) *etcdembed.Config {
	if f.Etcd.Embedded == "" {
		return nil
	}
	return &etcdembed.Config{Dir: string(f.Etcd.Embedded), Identity: id, Logger: log.Named("etcd")}
}

// externalEtcd converts the settings for an external etcd, and reads the files that they name.
func externalEtcd(f config.Coordinator) (coordinator.Etcd, error) {
	cfg := coordinator.Etcd{
		Endpoints: f.Etcd.Endpoints, Prefix: f.Etcd.Prefix, LeaderTTL: f.Etcd.LeaderTTL,
		Username: f.Etcd.Username, CompactAfter: f.Etcd.CompactAfter,
	}
	if f.Etcd.PasswordFile != "" {
		password, err := seal.ReadSecret(string(f.Etcd.PasswordFile))
		cfg.Password = strings.TrimRight(string(typed.Text(password)), "\r\n")
		if err == nil && cfg.Password == "" {
			err = fmt.Errorf("%s is empty", f.Etcd.PasswordFile)
		}
		if err != nil {
			return cfg, fault.Wrap(fault.Invalid, err, "etcd password_file")
		}
	}
	if f.Etcd.Certificate != "" || f.Etcd.Key != "" || f.Etcd.CA != "" {
		tlsConfig, err := etcdTLS(string(f.Etcd.Certificate), string(f.Etcd.Key), string(f.Etcd.CA))
		if err != nil {
			return cfg, err
		}
		cfg.TLS = tlsConfig
	}
	return cfg, nil
}

// ValidateEtcd returns the problems that a coordinator would find in the settings of f for an external etcd.
// It does not contact etcd.
func ValidateEtcd(f config.Coordinator) error {
	etcd, err := externalEtcd(f)
	if err != nil {
		return err
	}
	return fault.Wrap(fault.Invalid, etcd.Validate(), "")
}

// etcdTLS returns the TLS configuration for an external etcd, which has its own certificate
// authority. cert and key may be empty if etcd authenticates clients by user and password.
func etcdTLS(cert, key, ca string) (*tls.Config, error) {
	cfg := &tls.Config{MinVersion: tls.VersionTLS12}
	if cert != "" || key != "" {
		if _, err := loadKeyPair(cert, key); err != nil {
			return nil, fault.Wrap(fault.Invalid, err, "etcd certificate")
		}
		// Read the files for each of the few handshakes, because the certificate may be renewed.
		cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			pair, err := loadKeyPair(cert, key)
			return &pair, err
		}
	}
	if ca == "" {
		return nil, fault.New(fault.Invalid, "etcd.ca is not set; name the authority that issued etcd's certificate")
	}
	pem, err := os.ReadFile(ca)
	if err != nil {
		return nil, fault.Wrap(fault.Invalid, err, "etcd authority")
	}
	if cfg.RootCAs, err = identity.Authorities(pem); err != nil {
		return nil, fault.Wrap(fault.Invalid, err, "etcd authority %s", ca)
	}
	return cfg, nil
}

// loadKeyPair is tls.LoadX509KeyPair for files as editors save them.
func loadKeyPair(cert, key string) (tls.Certificate, error) {
	certPEM, certErr := os.ReadFile(cert)
	keyPEM, keyErr := os.ReadFile(key)
	if err := errors.Join(certErr, keyErr); err != nil {
		return tls.Certificate{}, err
	}
	return tls.X509KeyPair(typed.PEM(certPEM), typed.PEM(keyPEM))
}

// newCoordinatorCommand returns the command that runs a coordinator in the foreground.
func newCoordinatorCommand(env *app.Env) *cobra.Command {
	var (
		file string
		log  logFlags
	)
	cmd := &cobra.Command{
		Use:   "coordinator --config FILE",
		Short: "Run a coordinator",
		Long: `Run a coordinator in the foreground until it gets SIGINT or SIGTERM.

Several coordinators can share one etcd. One of them leads, and another takes
over if the leader dies. Without a coordinator, guests keep running, but you
cannot take checkpoints or restart clusters.`,
		Example: `  fermata coordinator --config /etc/fermata/coordinator.yaml`,
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			env.OnInterrupt("the coordinator ends, and the guests keep running")
			systemd := monitor.NotifySystemd(env.Getenv)
			defer systemd.Close()
			var f config.Coordinator
			if err := config.Read(file, &f); err != nil {
				return err
			}
			if err := f.Source(file).Refuse(); err != nil {
				return err
			}
			logger, err := log.logger(env, "coordinator")
			if err != nil {
				return err
			}
			cfg, err := coordinatorConfig(cmd.Context(), f, logger)
			if err != nil {
				return err
			}
			if err := env.DropInherited(); err != nil {
				return err
			}
			if err := armFailpoints(env, filepath.Dir(file)); err != nil {
				return err
			}
			m, err := monitor.New(cmd.Context(), monitorConfig(identity.RoleCoordinator, "", cfg.Identity, f.Metrics, f.Traces, logger))
			if err != nil {
				return fault.Wrap(fault.Invalid, err, "%s", file)
			}
			defer m.Close()
			cfg.Metrics, cfg.Tracer = m.Metrics(), m.Tracer()
			c, err := coordinator.New(cfg)
			if err != nil {
				return fault.Wrap(fault.Invalid, err, "%s", file)
			}
			defer warnAtStart(cmd.Context(), logger, coordinatorStartChecks(f, cfg))()
			defer watchIdentity(cmd.Context(), cfg.Identity, logger)()
			ctx := lab.WhileLabLives(cmd.Context(), app.ErrSIGINT)
			return endedAsAsked(ctx, m.Run(ctx, c, systemd))
		},
	}
	cmd.Flags().StringVar(&file, "config", "/etc/fermata/coordinator.yaml", "config `FILE`")
	log.add(cmd)
	return cmd
}
