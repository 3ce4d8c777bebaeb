scontrol show hostnames 'gpu[08-10,12],login,rack[1-2]-node[1-2]'
