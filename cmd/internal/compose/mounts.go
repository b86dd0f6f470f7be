package compose

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"fermata/coordinator/spec"
)

const secretsDir = "/run/secrets"

func (r *reading) mounts(s types.ServiceConfig) (all []spec.Mount) {
	for _, v := range s.Volumes {
		all = append(all, r.volume(serviceKey(s.Name, "volumes").item(v.Target), r.settled(v)))
	}
	for _, entry := range s.Tmpfs {
		target, options, _ := strings.Cut(entry, ":")
		all = append(all, r.tmpfs(serviceKey(s.Name, "tmpfs").item(target), spec.Mount{Target: target}, options))
	}
	for _, c := range s.Configs {
		at, content := serviceKey(s.Name, "configs").item(c.Source), types.FileObjectConfig(r.model.Configs[c.Source])
		all = append(all, r.granted(at, "/", types.FileReferenceConfig(c), content))
	}
	for _, c := range s.Secrets {
		at, content := serviceKey(s.Name, "secrets").item(c.Source), types.FileObjectConfig(r.model.Secrets[c.Source])
		all = append(all, r.granted(at, secretsDir, types.FileReferenceConfig(c), content))
	}
	return slices.DeleteFunc(all, func(m spec.Mount) bool { return m.Type == "" }) // these have been reported
}

// settled turns a volume into a bind mount if its driver makes it one.
func (r *reading) settled(v types.ServiceVolumeConfig) types.ServiceVolumeConfig {
	driver := r.model.Volumes[v.Source].DriverOpts
	if options := strings.Split(driver["o"], ","); v.Type == types.VolumeTypeVolume && slices.Contains(options, "bind") {
		v.Type, v.Source, v.ReadOnly = types.VolumeTypeBind, driver["device"], v.ReadOnly || slices.Contains(options, "ro")
	}
	return v
}

func (r *reading) volume(at key, v types.ServiceVolumeConfig) spec.Mount {
	m := spec.Mount{Type: v.Type, Target: v.Target, ReadOnly: v.ReadOnly}
	switch named, declared := r.model.Volumes[v.Source]; {
	case v.Type == types.VolumeTypeBind:
		return r.bind(at, m, v.Source, bool(orZero(v.Bind).CreateHostPath))
	case v.Type == types.VolumeTypeTmpfs:
		if m.SizeBytes = uint64(orZero(v.Tmpfs).Size); orZero(v.Tmpfs).Mode != 0 {
			m.Mode = new(v.Tmpfs.Mode)
		}
		return m
	case v.Type != types.VolumeTypeVolume:
		r.refuse(at, "the type %s cannot work: there are only bind, volume and tmpfs", v.Type)
	case v.Source != "" && !declared:
		r.refuse(at, "%s is not declared under volumes; a path begins with ./ or /", v.Source)
	case named.DriverOpts["type"] == "tmpfs":
		return r.tmpfs(key{"volumes", v.Source, "driver_opts", "o"}, m, "exec,"+named.DriverOpts["o"])
	case len(named.DriverOpts) > 0:
		r.refuse(key{"volumes", v.Source, "driver_opts"}, "cannot work: a guest mounts only its own disk, or a tmpfs")
	default:
		m.Source, m.NoCopy = named.Name, orZero(v.Volume).NoCopy
		return m
	}
	return spec.Mount{}
}

func within(name string, dirs ...string) bool {
	return slices.ContainsFunc(dirs, func(dir string) bool { return strings.HasPrefix(name+"/", dir+"/") })
}

// ofHost reports whether a path shows the running system, of which a copy is no use.
func ofHost(source string) bool {
	return slices.Contains([]string{"/", "/run", "/var/run", "/dev/shm"}, source) ||
		within(source, "/proc", "/sys", "/dev", "/var/lib/docker") && !within(source, "/dev/shm")
}

func (r *reading) bind(at key, m spec.Mount, source string, create bool) spec.Mount {
	m.Type, m.Source = spec.MountBind, path.Clean(source)
	switch info, err := os.Stat(m.Source); {
	case m.Source == m.Target && slices.Contains([]string{"/sys/fs/cgroup", "/dev/shm", "/lib/modules"}, m.Source),
		m.Source == "/dev/urandom" && within(m.Target, "/dev"):
		r.warn(at, "has no effect: %s", ownKernel)
	case m.Source == os.DevNull:
		m.Source = ""
		return m
	case path.Ext(source) == ".sock" || err == nil && info.Mode()&fs.ModeSocket != 0:
		r.refuse(at, "cannot work: %s is a socket of the host, and a guest gets only copies of files", source)
	case ofHost(m.Source) || err == nil && !info.IsDir() && !info.Mode().IsRegular():
		r.refuse(at, "cannot work: %s is a part of the running host, and a guest gets only copies of files", source)
	case errors.Is(err, fs.ErrNotExist) && create:
		r.warn(at, "%s does not exist, so the service gets an empty directory", source)
		m.Type, m.Source, m.NoCopy = spec.MountVolume, fmt.Sprintf("bind-%.8x", sha256.Sum256([]byte(m.Source))), true
		return m
	case err != nil:
		r.refuse(at, "%v", err)
	default:
		return m
	}
	return spec.Mount{}
}

func (r *reading) tmpfs(at key, m spec.Mount, options string) spec.Mount {
	m.Type = spec.MountTmpfs
	for option := range strings.SplitSeq(options, ",") {
		switch name, value, _ := strings.Cut(option, "="); name {
		case "", "defaults", "rw", "nosuid", "nodev", "noatime", "nodiratime", "relatime":
		case "ro":
			m.ReadOnly = true
		case "exec", "noexec":
			m.Exec = name == "exec"
		case "size":
			m.SizeBytes = r.size(at, value)
		case "mode":
			m.Mode = new(r.number(at, value, 8))
		case "uid":
			m.UID = new(r.number(at, value, 10))
		case "gid":
			m.GID = new(r.number(at, value, 10))
		default:
			r.refuse(at, "the option %s cannot work: there are only size, mode, uid, gid, ro and exec", name)
		}
	}
	return m
}

// granted returns the mount of a config or secret. A relative target lies in dir.
func (r *reading) granted(at key, dir string, to types.FileReferenceConfig, f types.FileObjectConfig) spec.Mount {
	m := spec.Mount{Type: spec.MountBind, Target: targetOf(dir, to)}
	switch _, set := r.model.Environment[f.Environment]; {
	case f.Name == "":
		r.refuse(at, "is not declared under %s", at[2])
	case f.File != "":
		if m.ReadOnly = true; to.UID != "" || to.GID != "" || to.Mode != nil {
			r.warn(at, "uid, gid and mode have no effect on a file, as in Docker")
		}
		return r.bind(at, m, f.File, false)
	case f.Environment != "" && f.Content == "" && !set:
		r.refuse(key{at[2], to.Source, "environment"}, "the variable %s is not set", f.Environment)
	}
	m.Content, m.Mode = f.Content, new(uint32(*cmp.Or(to.Mode, new(types.FileMode(0o444)))))
	m.UID, m.GID = new(r.number(at, cmp.Or(to.UID, "0"), 10)), new(r.number(at, cmp.Or(to.GID, "0"), 10))
	return m
}

func targetOf(dir string, to types.FileReferenceConfig) string {
	if path.IsAbs(to.Target) {
		return path.Clean(to.Target)
	}
	return path.Join(dir, cmp.Or(to.Target, to.Source))
}

// HideSecrets takes those that have come from variables out of Spec, and reports whether there were any.
func (p *Project) HideSecrets() (found bool) {
	for _, g := range p.Spec.Guests {
		for _, secret := range p.model.Services[g.Container.Service].Secrets {
			for i, m := range g.Container.Mounts {
				if m.Content != "" && m.Target == targetOf(secretsDir, types.FileReferenceConfig(secret)) {
					g.Container.Mounts[i].Content, found = "(hidden)", true
				}
			}
		}
	}
	return found
}
