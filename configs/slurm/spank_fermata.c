/*
 * A SPANK plugin (spank(8)) that adds options for Fermata to sbatch, salloc and srun. Each option
 * becomes a variable in the environment of the job, which "fermata slurm run" reads and checks.
 * Their names begin with SLURM_, because only such variables survive --export=NONE.
 */
#include <slurm/spank.h>
#include <stdlib.h>
#include <string.h>

SPANK_PLUGIN(fermata, 1)

static struct {
	char *name, *argument, *usage;
	const char *variable;
	char *value;
} options[] = {
	{ "fermata-interval", "TIME", "time between checkpoints, auto or never", "SLURM_FERMATA_INTERVAL", NULL },
	{ "fermata-key", "NAME", "name by which a later job can continue the cluster", "SLURM_FERMATA_KEY", NULL },
	{ "fermata-at-walltime", "WHAT", "requeue, end or ignore", "SLURM_FERMATA_AT_WALLTIME", NULL },
};

enum { COUNT = sizeof options / sizeof *options };

static int take(int index, const char *argument, int remote)
{
	(void)remote;
	free(options[index].value);
	options[index].value = argument ? strdup(argument) : NULL;
	return options[index].value ? 0 : -1;
}

/* sbatch ignores a table named spank_options, so the options are registered here. */
int slurm_spank_init(spank_t spank, int argc, char **argv)
{
	(void)argc, (void)argv;
	if (spank_context() == S_CTX_SLURMD || spank_context() == S_CTX_JOB_SCRIPT)
		return 0;
	for (int i = 0; i < COUNT; i++) {
		struct spank_option option = { options[i].name, options[i].argument, options[i].usage, 1, i, take };

		if (spank_option_register(spank, &option) != ESPANK_SUCCESS)
			return -1;
	}
	return 0;
}

int slurm_spank_init_post_opt(spank_t spank, int argc, char **argv)
{
	(void)argc, (void)argv;
	for (int i = 0; i < COUNT; i++) {
		if (!options[i].value || spank_remote(spank))
			continue;
		/* PrologSlurmctld gets the second variable as SPANK_FERMATA. */
		if (setenv(options[i].variable, options[i].value, 1) != 0 ||
		    spank_job_control_setenv(spank, "FERMATA", "1", 1) != ESPANK_SUCCESS)
			return -1;
	}
	return 0;
}
