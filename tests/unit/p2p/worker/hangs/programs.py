"""Programs that make steps until the file ``go`` exists, and then fall silent for ever. Usage: programs.py NAME

Those in `HEALTHY` keep advancing, or wait for something that may still come. Those in `HUNG` are stuck for good, and
those in `UNCLEAR` are too, but cannot be told from healthy ones. A function prepares its program, and calls `steps`.
"""

import asyncio
import hashlib
import multiprocessing
import os
import queue
import select
import signal
import socket
import subprocess
import sys
import threading
import time
import zlib
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path

HEALTHY, HUNG, UNCLEAR = {}, {}, {}
GO, LONG = Path("go"), 3_600
RANK = int(os.environ.get("RANK", "0"))


def among(table):
    return lambda program: table.setdefault(program.__name__, program)


healthy, hung, unclear = among(HEALTHY), among(HUNG), among(UNCLEAR)


def steps(work=lambda: None, is_over=GO.exists):
    for step in count():
        work()
        if is_over():
            return
        if RANK == 0:
            print(f"step {step} loss {1 / (step + 1):.4f}", flush=True)
        time.sleep(0.02)


def background(function, *arguments):
    threading.Thread(target=function, args=arguments, daemon=True).start()


def forever(function, pause=0.0):
    while True:
        function()
        if pause:
            time.sleep(pause)


def connection(*options):
    """A connection to the test's server, which sends a byte now and then if it is asked to."""
    return socket.create_connection(("127.0.0.1", int(os.environ["SERVER_PORT"])), *options)


def count_up():
    total = 0
    for number in range(10**15):
        total += number


def spin():
    while True:
        pass


def deadlock():
    lock = threading.Lock()
    with lock, lock:
        pass


# -- healthy -----------------------------------------------------------------------------------------------------------


@healthy
def evaluation_in_python():
    steps()
    count_up()


@healthy
def evaluation_in_numpy():
    import numpy as np

    matrix = np.random.default_rng(0).random((2_000, 2_000))
    steps()
    forever(lambda: np.linalg.svd(matrix))


@healthy
def reduction_that_only_reads():
    import numpy as np

    vector = np.ones(20_000_000)
    steps()
    forever(lambda: vector @ vector)


@healthy
def search_that_holds_the_interpreter():
    text = b"a" * 200_000_000
    steps()
    for _ in count():
        text.count(b"ab")


@healthy
def one_native_call():
    steps()
    hashlib.pbkdf2_hmac("sha256", b"", b"", 2_000_000_000)


@healthy
def compilation_in_a_child():
    steps()
    subprocess.run([sys.executable, "-c", "while True: compile('x = 1\\n' * 10_000, '', 'exec')"], check=True)


@healthy
def compilation_in_many_children():
    steps()
    forever(lambda: subprocess.run(["sh", "-c", "sleep 0.3"], check=True))


@healthy
def compilation_in_process():
    steps()
    forever(lambda: compile("x = 1\n" * 100_000, "", "exec"))


@healthy
def slow_save():
    steps()
    with Path("weights").open("wb", buffering=0) as file:
        forever(lambda: file.write(zlib.compress(os.urandom(2_000))), 0.2)


@healthy
def slow_save_in_a_thread():
    with ThreadPoolExecutor(1) as pool, Path("weights").open("wb", buffering=0) as file:
        steps(lambda: pool.submit(int).result())
        pool.submit(forever, lambda: file.write(b"0" * 2_000), 0.2).result()


@healthy
def slow_download():
    steps()
    server = connection()
    server.sendall(b"trickle")
    forever(lambda: server.recv(100))


@healthy
def slow_response_in_a_thread():
    with ThreadPoolExecutor(1) as pool:
        steps(lambda: pool.submit(int).result())
        pool.submit(connection(LONG).makefile().readline).result()


@healthy
def slow_response_in_an_event_loop():
    loop = asyncio.new_event_loop()
    background(loop.run_forever)
    steps()
    asyncio.run_coroutine_threadsafe(asyncio.sleep(LONG), loop).result()


def batches_from(read):
    """The main thread waits for a lock, as in a deadlock, while another thread calls `read`."""
    batches = queue.Queue()
    background(forever, lambda: batches.put(read() if GO.exists() else time.sleep(0.02)))
    steps(batches.get)
    forever(batches.get)


def curl(*options, port=None):
    url = f"http://127.0.0.1:{port or os.environ['SERVER_PORT']}/shard.tar"
    return subprocess.Popen(["curl", "-s", *options, url], stdout=subprocess.PIPE).stdout


def poll(descriptor, poller=select.poll):
    """Waits as a native library does, without a Python frame that shows a socket."""
    waiting = poller()
    waiting.register(descriptor, select.POLLIN)
    return waiting.poll


@healthy
def curl_waits_for_a_paused_server():
    shard = curl()
    steps()
    shard.read(1)


@healthy
def curl_waits_to_retry():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        batches_from(
            lambda: curl(
                "--retry", "9", "--retry-connrefused", "--retry-delay", str(LONG), port=closed.getsockname()[1]
            ).read(1)
        )


@healthy
def library_waits_for_a_server():
    server = connection()
    background(poll(server, select.epoll))
    steps()
    deadlock()


@healthy
def thread_waits_before_it_retries():
    batches_from(lambda: threading.Event().wait(LONG))


@healthy
def thread_waits_for_a_client():
    batches_from(socket.create_server(("127.0.0.1", 0)).accept)


@healthy
def thread_waits_for_a_datagram():
    receiver = socket.socket(type=socket.SOCK_DGRAM)
    receiver.bind(("127.0.0.1", 0))
    batches_from(poll(receiver))


@healthy
def library_waits_for_a_unix_socket():
    server = socket.socket(socket.AF_UNIX)
    server.connect(f"\0hangs-{os.environ['SERVER_PORT']}")
    batches_from(lambda: poll(server)())


@healthy
def library_waits_for_a_named_pipe():
    os.mkfifo("samples")
    batches_from(poll(os.open("samples", os.O_RDONLY | os.O_NONBLOCK)))


@healthy
def library_waits_in_select():
    server = connection()
    batches_from(lambda: select.select([server], [], []))


@healthy
def long_sleep():
    steps()
    time.sleep(LONG)


@healthy
def long_sleep_in_a_child():
    steps()
    subprocess.run(["sleep", str(LONG)], check=True)


@healthy
def long_wait_with_a_timeout():
    steps()
    threading.Event().wait(LONG)


@healthy
def long_select():
    steps()
    select.select([], [], [], LONG)


@healthy
def timer_thread():
    steps()
    threading.Timer(LONG, (due := threading.Event()).set).start()
    due.wait()


@healthy
def polling_for_a_file():
    with multiprocessing.Pool(2) as pool:
        steps(lambda: pool.map(abs, [1, 2]))
        forever(Path("data").exists, 0.02)


@healthy
def busy_wait_for_the_clock():
    steps()
    until = time.time() + LONG
    while time.time() < until:
        pass


@healthy
def refill_of_a_buffer():
    batches = queue.Queue()
    background(forever, lambda: GO.exists() or batches.put(1), 0.02)
    steps(batches.get)
    forever(batches.get)


@healthy
def work_in_a_pool():
    with multiprocessing.Pool(1) as pool:
        steps(lambda: pool.apply(int))
        pool.apply(count_up)


@healthy
def buffered_output():
    steps()
    with open(1, "w", buffering=1 << 20, closefd=False) as out:
        forever(lambda: print("step", file=out), 0.02)


@healthy
def paused():
    steps()
    os.kill(os.getpid(), signal.SIGSTOP)


@healthy
def torch_evaluation():
    import torch

    model, batch = torch.nn.Linear(256, 256), torch.rand(64, 256)
    steps(lambda: model(batch).sum().backward())
    with torch.no_grad():
        forever(lambda: model(batch))


def batches_of(stall):
    """A DataLoader in which one worker calls `stall` once the steps are over."""
    import torch

    class Data(torch.utils.data.IterableDataset):
        def __iter__(self):
            while not (Path("stall").exists() and torch.utils.data.get_worker_info().id == 1):
                yield torch.zeros(1)
            stall()

    batches = iter(torch.utils.data.DataLoader(Data(), num_workers=2))
    steps(lambda: next(batches))
    Path("stall").touch()
    forever(lambda: next(batches))


@healthy
def torch_data_loader_refills():
    batches_of(count_up)


@healthy
def torch_data_loader_waits_for_storage():
    batches_of(lambda: connection().recv(1))


@healthy
def torch_data_loader_reads_from_curl():
    batches_of(lambda: curl().read(1))


def gang_steps(rank, then):
    """After the steps, one rank calls `then` while the other waits in a collective."""
    import torch
    import torch.distributed as dist

    def is_over():
        dist.all_reduce(votes := torch.tensor([int(GO.exists())]))
        return votes.item() == 2

    dist.init_process_group("gloo")
    steps(is_over=is_over)
    if rank == RANK:
        then()
    dist.barrier()


@healthy
def torch_gang_rank_0_evaluates():
    gang_steps(0, count_up)


@healthy
def torch_gang_quiet_rank_sleeps():
    gang_steps(1, lambda: time.sleep(LONG))


@healthy
def torch_gang_rank_1_reads_from_curl():
    gang_steps(1, lambda: curl().read(1))


# -- hung --------------------------------------------------------------------------------------------------------------


@hung
def spinning():
    steps()
    spin()


@hung
def spinning_on_a_flag_beside_a_watchdog():
    def complain():
        if GO.exists():
            print(time.strftime("%H:%M:%S"), "45/100 [ETA unknown]", file=sys.stderr, flush=True)

    background(forever, complain, 0.3)
    done = threading.Event()
    steps()
    while not done.is_set():
        pass


@hung
def deadlocked():
    background(forever, lambda: threading.Event().wait(0.5))  # as the monitor of tqdm does
    steps()
    deadlock()


@hung
def deadlocked_beside_its_own_connections():
    listener = socket.create_server(("127.0.0.1", 0))
    held = [listener, socket.create_connection(listener.getsockname()), listener.accept()[0], *socket.socketpair()]
    for descriptor in (*held, os.pipe()[0]):
        background(poll(descriptor))
        background(poll(descriptor, select.epoll))
    steps()
    deadlock()


@hung
def deadlocked_beside_wandb():
    """Its service waits for wandb's server, and the program keeps a connection on which no thread waits."""
    with connection() as of_service, connection():
        subprocess.Popen(["/wandb/bin/wandb-core"], executable="cat", stdin=of_service)
        steps()
        deadlock()


@hung
def blocked_on_a_full_pipe():
    child = subprocess.Popen([sys.executable, "-c", "input(); print('x' * 1_000_000)"], stdin=-1, stdout=-1)
    steps()
    child.stdin.write(b"\n")
    child.stdin.flush()
    child.wait()


@hung
def torch_data_loader_is_stuck():
    batches_of(deadlock)


@hung
def torch_gang_rank_1_spins():
    gang_steps(1, spin)


@hung
def torch_gang_rank_0_is_deadlocked():
    gang_steps(0, deadlock)


@hung
def torch_gang_rank_0_spins_before_backward():
    import torch
    import torch.distributed as dist

    def is_over():
        model(torch.ones(4)).sum().backward()
        dist.broadcast(vote := torch.tensor([int(GO.exists())]), 0)
        return vote.item()

    dist.init_process_group("gloo")
    model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(4, 1))
    steps(is_over=is_over)
    if RANK == 0:
        spin()
    is_over()


@unclear
def blocked_on_a_socket():
    steps()
    connection().recv(1)


if __name__ == "__main__":
    (HEALTHY | HUNG | UNCLEAR)[sys.argv[1]]()
