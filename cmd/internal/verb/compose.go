package verb

import (
	"github.com/spf13/pflag"

	"fermata/cmd/internal/compose"
	"fermata/cmd/internal/upspec"
)

// FileFlags declares --file, and the flags for a Compose file.
func FileFlags(set *pflag.FlagSet, f *upspec.Files) {
	set.VarP(&f.Names, "file", "f", "specification or Compose `FILE`, or -")
	ComposeFlags(set, &f.Compose)
}

// ComposeFlags declares the flags for a Compose file.
func ComposeFlags(set *pflag.FlagSet, f *compose.Flags) {
	set.StringArrayVar(&f.Profiles, "profile", nil, "Compose: also start this `profile`")
	set.StringArrayVar(&f.EnvFiles, "env-file", nil, "Compose: read this `file` instead of .env")
	set.StringArrayVar(&f.Overrides, "override", nil, "Compose: merge this `file` into it")
	set.StringArrayVar(&f.Scale, "scale", nil, "Compose: replicas, as `SERVICE=N`")
	set.StringArrayVar(&f.Memory, "service-memory", nil, "Compose: memory, as [SERVICE=]`SIZE`")
	set.StringArrayVar(&f.VCPUs, "service-vcpus", nil, "Compose: processors, as [SERVICE=]`N`")
	set.StringVar(&f.CPU, "service-cpu", "", "Compose: CPU `model` of QEMU, or host")
	set.BoolVar(&f.NoBuild, "no-build", false, "Compose: use the images that exist")
}
