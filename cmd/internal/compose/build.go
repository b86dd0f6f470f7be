package compose

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"fermata/protocol/fault"
)

// build builds the image of a service even if it exists, because a test of an old one would prove nothing.
func (v *provision) build(ctx context.Context, s types.ServiceConfig) error {
	tag := tagOf(v.model, s)
	if _, begun := v.built[tag]; begun || s.Build == nil || v.noBuild || pullsAlways(s) {
		return nil
	}
	v.built[tag] = ""
	stores := v.stores(ctx)
	if len(stores) == 0 {
		return fault.WithHint(fault.New(fault.Invalid, "build needs Docker or Podman, and neither answers"),
			"if a registry has the image, give --no-build")
	}
	bases := slices.Sorted(maps.Keys(s.DependsOn)) // its Dockerfile may begin with one of them
	for _, from := range s.Build.AdditionalContexts {
		if base, is := strings.CutPrefix(from, types.ServicePrefix); is {
			bases = append(bases, base)
		}
	}
	for _, base := range bases {
		if _, starts := v.model.Services[base]; starts || s.DependsOn[base].Condition == "" {
			if err := v.build(ctx, v.model.AllServices()[base]); err != nil {
				return err
			}
		}
	}
	v.say("building %s with %s", tag, stores[0])
	args, secrets := v.buildArguments(tag, s.Build)
	cmd := stores[0].Command(ctx, args...)
	// An attestation has the time in it, and would give each build another ID.
	cmd.Env = slices.Concat(os.Environ(), secrets, []string{"BUILDX_NO_DEFAULT_ATTESTATIONS=1"})
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(s.Build.DockerfileInline), v.progress, v.progress
	cmd.Dir = v.model.WorkingDir
	if err := cmd.Run(); err != nil {
		return cmp.Or(ctx.Err(), fault.Wrap(fault.Invalid, err, "%s build of %s", stores[0], tag))
	}
	v.built[tag] = stores[0].Source(tag)
	return nil
}

// buildArguments returns those of "docker build", and the variables from which that takes secrets.
func (v *provision) buildArguments(tag string, b *types.BuildConfig) (args, secrets []string) {
	args = []string{"build", "--force-rm", "--tag=" + tag}
	add := func(flag string, values ...string) {
		for _, value := range slices.Sorted(slices.Values(values)) {
			if value != "" && value != "0" && value != "false" {
				args = append(args, "--"+flag+"="+value)
			}
		}
	}
	switch {
	case b.DockerfileInline != "":
		add("file", "-")
	case b.Dockerfile == "Dockerfile": // Podman then also finds a Containerfile
	case filepath.IsAbs(b.Context) && !filepath.IsAbs(b.Dockerfile):
		add("file", filepath.Join(b.Context, b.Dockerfile))
	default:
		add("file", b.Dockerfile)
	}
	add("tag", b.Tags...)
	add("target", b.Target)
	add("build-arg", b.Args.ToMapping().Values()...)
	add("label", b.Labels.AsList()...)
	add("network", b.Network)
	add("add-host", b.ExtraHosts.AsList(":")...)
	add("shm-size", fmt.Sprint(int64(b.ShmSize)))
	add("pull", fmt.Sprint(b.Pull))
	add("no-cache", fmt.Sprint(b.NoCache))
	add("no-cache-filter", b.NoCacheFilter...)
	add("cache-from", b.CacheFrom...)
	if add("allow", b.Entitlements...); b.Privileged {
		add("allow", "security.insecure")
	}
	for name, u := range ulimitsOf(b.Ulimits) {
		add("ulimit", fmt.Sprintf("%s=%d:%d", name, u.Soft, u.Hard))
	}
	for name, from := range b.AdditionalContexts {
		if base, is := strings.CutPrefix(from, types.ServicePrefix); is {
			from = "docker-image://" + tagOf(v.model, v.model.AllServices()[base])
		}
		add("build-context", name+"="+from)
	}
	for _, k := range b.SSH {
		add("ssh", strings.TrimSuffix(k.ID+"="+k.Path, "="))
	}
	for _, granted := range b.Secrets {
		if secret, id := v.model.Secrets[granted.Source], cmp.Or(granted.Target, granted.Source); secret.File != "" {
			add("secret", "id="+id+",src="+secret.File)
		} else {
			add("secret", "id="+id+",env="+secret.Environment)
			secrets = append(secrets, secret.Environment+"="+secret.Content)
		}
	}
	return append(args, "--", b.Context), secrets
}
