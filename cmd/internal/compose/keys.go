package compose

import (
	"cmp"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/consts"

	"fermata/protocol/text"
)

// treatment is what becomes of a key.
type treatment int

const (
	honoured treatment = iota
	harmless           // it has no effect on programs, or Docker Compose ignores it, too
	warned             // it has no effect, and most programs do not mind
	refused
)

// rule is about some keys of one mapping.
type rule struct {
	treatment
	keys   string
	why    string
	unless string // the patterns of the values that are harmless
}

const (
	ownKernel = "each service has a kernel of its own"
	noDevices = "a guest has no devices of the host"
	onlyIPv4  = "the networks have only IPv4"
	noDocker  = "Docker does not run the services"
)

var (
	fileRules = []rule{
		{keys: "file environment content Content"}, // the library adds the last
		{treatment: harmless, keys: "name labels"},
		{refused, "external driver driver_opts template_driver", "only a swarm has that; name a file", ""},
	}
	grantRules = []rule{{keys: "source target uid gid mode"}}
)

// rules has the keys of each mapping, by its path. In that, * stands for a name or for an element of a list.
var rules = map[string][]rule{
	"": {
		{keys: "name include services networks volumes configs secrets"},
		{treatment: harmless, keys: "version models"},
		{warned, "jobs", "only services are started", ""},
	},
	"services.*": {
		{keys: `image build pull_policy command entrypoint environment env_file user group_add working_dir tty stdin_open
			extends profiles scale deploy depends_on healthcheck restart stop_signal stop_grace_period
			container_name hostname links networks mac_address extra_hosts ports dns
			volumes tmpfs configs secrets read_only shm_size storage_opt
			mem_limit mem_reservation cpus cpu_quota cpu_period pids_limit ulimits sysctls`},
		{treatment: harmless, keys: `name annotations labels label_file logging attach develop expose init isolation
			privileged cap_add device_cgroup_rules cgroup cgroup_parent userns_mode pull_refresh_after
			cpu_shares cpu_count cpu_percent mem_swappiness memswap_limit oom_score_adj oom_kill_disable`},
		{warned, "cap_drop", "root has all capabilities in its guest", ""},
		{warned, "security_opt", "nothing confines a program within its guest", "*[:=]unconfined label[:=]disable"},
		{warned, "cpuset", "a guest has processors of its own; --service-vcpus sets their number", ""},
		{warned, "dns_opt dns_search domainname", "the gateway configures the resolver", "."},
		{refused, "network_mode", ownKernel + "; use networks and ports", "bridge default none"},
		{refused, "ipc pid uts", ownKernel, "private shareable"},
		{refused, "volumes_from", noSharing, ""},
		{refused, "devices gpus blkio_config", noDevices, ""},
		{refused, "platform", "guests run linux/amd64", "linux amd64 x86_64 linux/amd64 linux/amd64/v[12] linux/x86[_-]64"},
		{refused, "runtime", noDocker, "runc crun"},
		{refused, "use_api_socket provider models external_links credential_spec", noDocker, ""},
		{refused, "cpu_rt_period cpu_rt_runtime", "a guest gets no real-time share of the host", ""},
		{refused, "pre_start post_start pre_stop umask", "do that in the command, or in a service of its own", ""},
	},
	"services.*.build": {
		{keys: `context dockerfile dockerfile_inline args target labels tags network extra_hosts shm_size ulimits
			no_cache no_cache_filter pull cache_from additional_contexts secrets ssh entitlements privileged`},
		{treatment: harmless, keys: "cache_to provenance sbom isolation platforms"},
	},
	"services.*.build.secrets.*": grantRules,
	"services.*.build.ulimits.*": {{keys: "soft hard"}},
	"services.*.configs.*":       grantRules,
	"services.*.secrets.*":       grantRules,
	"services.*.depends_on.*":    {{keys: "condition required"}, {treatment: harmless, keys: "restart"}},
	"services.*.env_file.*":      {{keys: "path format required"}},
	"services.*.extends":         {{keys: "file service"}},
	"services.*.healthcheck":     {{keys: "test disable interval timeout retries start_period start_interval"}},
	"services.*.storage_opt":     {{keys: "size"}},
	"services.*.ulimits.*":       {{keys: "soft hard"}},
	"services.*.deploy": {
		{keys: "replicas resources restart_policy"},
		{treatment: harmless, keys: "mode endpoint_mode labels placement rollback_config update_config"},
	},
	"services.*.deploy.restart_policy":   {{keys: "condition max_attempts"}, {treatment: harmless, keys: "delay window"}},
	"services.*.deploy.resources":        {{keys: "limits reservations"}},
	"services.*.deploy.resources.limits": {{keys: "cpus memory pids"}},
	"services.*.deploy.resources.reservations": {
		{keys: "memory"}, {treatment: harmless, keys: "cpus generic_resources"}, {refused, "devices", noDevices, ""},
	},
	"services.*.networks.*": {
		{keys: "aliases ipv4_address mac_address priority use_service_name_alias"},
		{warned, "gw_priority", "the first card leads outside; priority chooses that", ""},
		{refused, "ipv6_address", onlyIPv4, ""},
		{refused, "interface_name link_local_ips driver_opts", "the cards are eth0 and so on, with one address each", ""},
	},
	"services.*.ports.*": {
		{keys: "host_ip target published protocol"}, {treatment: harmless, keys: "name mode app_protocol"},
	},
	"services.*.volumes.*": {
		{keys: "type source target read_only bind volume tmpfs"},
		{treatment: harmless, keys: "consistency"},
		{refused, "image", "copy the files in a build", ""},
	},
	"services.*.volumes.*.bind": {
		{keys: "create_host_path"},
		{treatment: harmless, keys: "selinux"},
		{warned, "propagation recursive", "the guest gets a copy of all files", "private rprivate enabled"},
	},
	"services.*.volumes.*.volume": {
		{keys: "nocopy"},
		{treatment: harmless, keys: "labels"},
		{refused, "subpath", "a volume is new, and so has no such directory", ""},
	},
	"services.*.volumes.*.tmpfs": {{keys: "size mode"}},
	"networks.*": {
		{keys: "name ipam internal driver_opts enable_ipv4"},
		{treatment: harmless, keys: "attachable labels"},
		{warned, "external", "the network is new, and has only the services of this project", ""},
		{warned, "enable_ipv6", onlyIPv4, ""},
		{refused, "driver", "a network connects only the guests", "bridge overlay default"},
	},
	"networks.*.ipam":          {{keys: "config"}, {refused, "driver options", noDocker, "default"}},
	"networks.*.ipam.config.*": {{keys: "subnet gateway ip_range aux_addresses"}},
	"volumes.*": {
		{keys: "name driver_opts"},
		{treatment: harmless, keys: "labels"},
		{refused, "external", "its data is in Docker; bind a directory instead", ""},
		{refused, "driver", "a volume is a directory on the disk of its guest", "local"},
	},
	"configs.*": fileRules,
	"secrets.*": fileRules,
}

// checkKeys applies the rules to the services that start, and to what these use.
func (r *reading) checkKeys(tree map[string]any) {
	used := r.model.WithoutUnnecessaryResources()
	keepOnly(tree["services"], used.Services)
	keepOnly(tree["networks"], used.Networks)
	keepOnly(tree["volumes"], used.Volumes)
	keepOnly(tree["configs"], used.Configs)
	keepOnly(tree["secrets"], used.Secrets)
	r.checkBelow(nil, "", tree)
}

func keepOnly[T any](section any, used map[string]T) {
	all, _ := section.(map[string]any) // it may be missing
	maps.DeleteFunc(all, func(name string, _ any) bool { _, is := used[name]; return !is })
}

func (r *reading) checkBelow(at key, pattern string, value any) {
	switch v := value.(type) {
	case []any:
		for _, item := range v {
			if m, is := item.(map[string]any); is {
				name := cmp.Or(m["target"], m["source"], m["subnet"], m["path"], any(""))
				r.checkBelow(at.item(fmt.Sprint(name)), pattern+".*", m)
			}
		}
	case map[string]any:
		for name, below := range v {
			switch {
			case name == consts.Extensions:
			case rules[pattern] == nil:
				r.checkBelow(at.to(name), pattern+".*", below)
			default:
				r.checkKey(at.to(name), pattern, below)
			}
		}
	}
}

func (r *reading) checkKey(at key, parent string, value any) {
	name := at[len(at)-1]
	var known []string
	for _, rule := range rules[parent] {
		switch known = append(known, strings.Fields(rule.keys)...); {
		case !slices.Contains(known, name):
			continue
		case rule.treatment == honoured:
			r.checkBelow(at, strings.TrimPrefix(parent+"."+name, "."), value)
		case rule.treatment == harmless || rule.spares(value):
		case rule.treatment == warned:
			r.warn(at, "has no effect: %s", rule.why)
		default:
			r.refuse(at, "cannot work: %s", rule.why)
		}
		return
	}
	r.refuse(at, "unknown key (%s)", cmp.Or(text.DidYouMean(strings.ToLower(name), known), "your own must begin with x-"))
}

// spares reports whether a value asks for nothing, or for what a guest has anyway.
func (r rule) spares(value any) bool {
	switch v := value.(type) {
	case bool:
		return !v
	case map[string]any:
		return len(v) == 0
	case []any:
		return !slices.ContainsFunc(v, func(item any) bool { return !r.spares(item) })
	case string:
		return v == "" || slices.ContainsFunc(strings.Fields(r.unless), func(pattern string) bool {
			matches, _ := path.Match(pattern, v) // the patterns are valid
			return matches
		})
	}
	return value == nil
}
