"""``python -m p2p.worker.nvml`` records this machine's GPUs for a bug report."""

from p2p.worker.gpu.recordings import main

if __name__ == "__main__":
    raise SystemExit(main())
