"""What is read from compiled programs: collectives, the links they go over, what runs meanwhile."""

import jax
import jax.numpy as jnp
import numpy as np
import pytest
from jax.sharding import AxisType, PartitionSpec

from jaxdist.preflight import sendings
from jaxdist.preflight.flops import flops, product_bytes
from jaxdist.preflight.hlo import matrix_products
from jaxdist.traffic import Collective

HEAD = "HloModule jit_step, is_scheduled=true, num_partitions=4\n\n"
TWO_HOMES = [0, 0, 1, 1]

ASYNC = """
%sum (a: f32[], b: f32[]) -> f32[] {
  ROOT %add = f32[] add(%a, %b)
}

%fused_product (p: f32[8,8]) -> f32[8,8] {
  ROOT %convolution.1 = f32[8,8]{1,0} convolution(%p, %p), dim_labels=bf_io->bf
}

ENTRY %main (x: f32[8,8]) -> f32[8,8] {
  %before = f32[8,8]{1,0} dot(%x, %x), lhs_contracting_dims={1}, rhs_contracting_dims={0}
  %all-reduce-start = f32[8,8]{1,0} all-reduce-start(%x), channel_id=1, GROUPS, to_apply=%sum
  %meanwhile = f32[8,8]{1,0} fusion(%x), kind=kOutput, calls=%fused_product
  %meanwhile.2 = f32[8,8]{1,0} dot(%x, %meanwhile), lhs_contracting_dims={1}
  %all-reduce-done = f32[8,8]{1,0} all-reduce-done(%all-reduce-start)
  ROOT %after = f32[8,8]{1,0} dot(%x, %all-reduce-done), lhs_contracting_dims={1}
}
"""


@pytest.mark.parametrize(
    ("groups", "members", "between"),
    [
        ("replica_groups={{0,1},{2,3}}", 2, False),
        ("replica_groups={{0,2},{1,3}}", 2, True),
        ("replica_groups=[2,2]<=[4]", 2, False),
        ("replica_groups=[2,2]<=[2,2]T(1,0)", 2, True),
        ("replica_groups=[1,4]<=[4]", 4, True),
        ("replica_groups=[4]<=[4]", 4, True),
        ("replica_groups=@mesh['x'=2,'y'=2] {'y'}", 2, False),
        ("replica_groups=@mesh['x'=2,'y'=2] {'x'}", 2, True),
        ("replica_groups=@mesh['x'=4] {'x':(2)2}", 2, False),
        ("replica_groups=@mesh['x'=4] {'x':(1)2}", 2, True),
        ("replica_groups={}", 4, True),
    ],
)
def test_groups_of_every_form(groups, members, between):
    (sending,) = sendings(HEAD + ASYNC.replace("GROUPS", groups), TWO_HOMES)
    assert sending.collective == Collective("all-reduce", 256, members)
    assert sending.between == between


def test_groups_of_an_unknown_form_are_no_guess():
    with pytest.raises(ValueError, match="replica_groups of an unknown form"):
        sendings(HEAD + ASYNC.replace("GROUPS", "replica_groups=<8>"), TWO_HOMES)


def test_what_runs_between_start_and_done():
    """A product in a fusion and one by itself; none before and none after."""
    text = HEAD + ASYNC.replace("GROUPS", "replica_groups={}")
    (sending,) = sendings(text, TWO_HOMES)
    assert sending.overlapped == 2
    assert matrix_products(text) == 4


def test_what_is_not_started_is_not_overlapped():
    text = ASYNC.replace("GROUPS", "replica_groups={}").replace("all-reduce-start(", "all-reduce(")
    (sending,) = sendings(HEAD + text, TWO_HOMES)
    assert sending.overlapped is None


def test_a_sum_on_sparse_cores_is_a_call():
    called = """
%called (p: f32[8,8]) -> f32[8,8] {
  ROOT %all-reduce.3 = f32[8,8]{1,0} all-reduce(%p), replica_groups={}, to_apply=%sum
}, execution_thread="sparsecore"
"""
    entry = ASYNC.replace("all-reduce-", "call-").replace(
        "channel_id=1, GROUPS, to_apply=%sum",
        'async_execution_thread="sparsecore", to_apply=%called',
    )
    (sending,) = sendings(HEAD + called + entry, TWO_HOMES)
    assert (sending.collective, sending.overlapped) == (Collective("all-reduce", 256, 4), 2)


WRAPPED = """
%async_computation (p: f32[8]) -> f32[32] {
  ROOT %all-gather.1 = f32[32]{0} all-gather(%p), replica_groups={{0,1,2,3}}, dimensions={0}
}

ENTRY %main (x: f32[8], y: f32[8,8]) -> f32[32] {
  %all-gather-start = ((f32[8]), f32[32]) async-start(%x), calls=%async_computation
  %meanwhile = f32[8,8]{1,0} dot(%y, %y), lhs_contracting_dims={1}, rhs_contracting_dims={0}
  ROOT %all-gather-done = f32[32]{0} async-done(%all-gather-start)
}
"""


def test_a_collective_that_is_wrapped_counts_once():
    (sending,) = sendings(HEAD + WRAPPED, TWO_HOMES)
    assert sending.collective == Collective("all-gather", 128, 4)
    assert (sending.between, sending.overlapped) == (True, 1)


PERMUTE = """
ENTRY %main (x: f32[8,8]) -> f32[8,8] {
  %collective-permute-start = (f32[8,8]{1,0:T(8,128)}, f32[8,8]{1,0:T(8,128)}, u32[], u32[]) \
collective-permute-start(%x), channel_id=1, source_target_pairs={PAIRS}
  ROOT %collective-permute-done = f32[8,8] collective-permute-done(%collective-permute-start)
}
"""


@pytest.mark.parametrize(
    ("pairs", "between"), [("{0,1},{1,0},{2,3},{3,2}", False), ("{0,1},{1,2},{2,3},{3,0}", True)]
)
def test_a_permute_with_contexts(pairs, between):
    """The bytes are those of what arrives, not of the counters that TPUs have beside it."""
    (sending,) = sendings(HEAD + PERMUTE.replace("PAIRS", pairs), TWO_HOMES)
    assert sending.collective == Collective("collective-permute", 256, 4, messages=4)
    assert (sending.between, sending.overlapped) == (between, 0)


FUSED = """
%start.0 (p: f32[64,64]) -> (f32[64,64], f32[256,64], u32[]) {
  %all-gather.1 = f32[256,64]{1,0} all-gather(%p), channel_id=1, replica_groups={{0,1,2,3}}, \
dimensions={0}, frontend_attributes={chain_id="0"}
  ROOT %custom-call.1 = (f32[64,64], f32[256,64], u32[]) custom-call(%all-gather.1), \
custom_call_target="AsyncCollectiveStart"
}

%async_collective_fusion.1 (x: f32[8,8], p: f32[64,64]) -> (f32[8,8], f32[256,64]) {
  %convolution.1 = f32[8,8]{1,0} convolution(%x, %x), dim_labels=bf_io->bf
  %all-gather.2 = f32[256,64]{1,0} all-gather(%p), channel_id=1, replica_groups={{0,1,2,3}}, \
dimensions={0}, frontend_attributes={chain_id="0"}
  ROOT %tuple.1 = (f32[8,8], f32[256,64]) tuple(%convolution.1, %all-gather.2)
}

%done.0 (p: f32[64,64]) -> f32[256,64] {
  %all-gather.3 = f32[256,64]{1,0} all-gather(%p), channel_id=1, replica_groups={{0,1,2,3}}, \
dimensions={0}, frontend_attributes={chain_id="0"}
  ROOT %custom-call.2 = f32[256,64] custom-call(%p, %all-gather.3), \
custom_call_target="AsyncCollectiveDone"
}

%all-reduce-scatter.7 (x: f32[64,64]) -> f32[16,64] {
  %all-reduce.1 = f32[64,64]{1,0} all-reduce(%x), replica_groups={{0,1,2,3}}, to_apply=%add
  ROOT %dynamic-slice.1 = f32[16,64]{1,0} dynamic-slice(%all-reduce.1, %at, %zero)
}

ENTRY %main (x: f32[8,8], p: f32[64,64]) -> f32[16,64] {
  %async-collective-start = (f32[64,64], f32[256,64], u32[]) fusion(%p), calls=%start.0
  %fusion.1 = (f32[8,8], f32[256,64]) fusion(%x, %p), calls=%async_collective_fusion.1
  %alone = f32[8,8]{1,0} dot(%x, %x), lhs_contracting_dims={1}, rhs_contracting_dims={0}
  %async-collective-done = f32[256,64] fusion(%p), calls=%done.0
  %after = f32[8,8]{1,0} dot(%x, %x), lhs_contracting_dims={1}, rhs_contracting_dims={0}
  ROOT %fusion.2 = f32[16,64]{1,0} fusion(%p), kind=kCustom, calls=%all-reduce-scatter.7
}
"""


def test_a_collective_that_runs_inside_products_counts_once():
    """TPUs repeat it in each product; and write a reduce-scatter as an all-reduce and a slice."""
    found = {s.collective: s.overlapped for s in sendings(HEAD + FUSED, TWO_HOMES)}
    assert found == {
        Collective("all-gather", 4 * 256 * 64, 4): 2,
        Collective("reduce-scatter", 4 * 64 * 64, 4): None,
    }


SLICES = """
ENTRY %main (x: f32[8,128], y: f32[8,8]) -> f32[1,8,128] {
  %send = (f32[1,8,128]{2,1,0:T(8,128)}, u32[], token[]) send(%x, %after-all), channel_id=2, \
is_host_transfer=true, frontend_attributes={_xla_host_transfer_handler_name="xla_megascale_runtime"\
,_xla_host_transfer_rendezvous="all-reduce_0",_xla_megascale_reduce_operation="SUM"}
  %recv = (f32[1,8,128]{2,1,0:T(8,128)}, u32[], token[]) recv(%after-all), channel_id=1, \
is_host_transfer=true, frontend_attributes={_xla_host_transfer_handler_name="xla_megascale_runtime"\
,_xla_host_transfer_rendezvous="all-reduce_0",_xla_megascale_reduce_operation="SUM"}
  %meanwhile = f32[8,8]{1,0} dot(%y, %y), lhs_contracting_dims={1}, rhs_contracting_dims={0}
  %send-done = token[] send-done(%send), channel_id=2, is_host_transfer=true
  %recv-done = (f32[1,8,128]{2,1,0:T(8,128)}, token[]) recv-done(%recv), channel_id=1
  ROOT %result = f32[1,8,128]{2,1,0:T(8,128)} get-tuple-element(%recv-done), index=0
}
"""


@pytest.mark.parametrize(("pairs", "part"), [("", 1), ("{200001->100000},{100001->200000}", 0.5)])
def test_messages_between_slices(pairs, part):
    """Of a permute only the chips that have a partner in another slice send."""
    text = SLICES.replace("all-reduce_0", f'all-reduce_0",_xla_megascale_target="{pairs}')
    (sending,) = sendings(HEAD + text, TWO_HOMES)
    assert sending.collective.sent == part * 4 * 8 * 128
    assert (sending.between, sending.overlapped) == (True, 1)


@pytest.mark.parametrize("by", ["products", "convolution", "scan", "branch", "inside"])
def test_floating_point_operations(by):
    x, y = jnp.zeros((3, 5)), jnp.zeros((5, 7))
    images, kernel = jnp.zeros((2, 8, 8, 4)), jnp.zeros((3, 3, 2, 6))
    product = 2 * 3 * 5 * 7
    dims = ("NHWC", "HWIO", "NHWC")

    def convolve(images, kernel):
        return jax.lax.conv_general_dilated(
            images, kernel, (1, 1), "VALID", dimension_numbers=dims, feature_group_count=2
        )

    cases = {
        "products": (lambda: x @ y, product),
        "convolution": (lambda: convolve(images, kernel), 2 * (2 * 6 * 6 * 6) * (3 * 3 * 2)),
        "scan": (lambda: jax.lax.map(lambda a: a @ y, jnp.stack([x] * 4)), 4 * product),
        "branch": (
            lambda: jax.lax.cond(x[0, 0] > 0, lambda: x @ y @ y.T, lambda: x),
            2 * product,
        ),
        "inside": (lambda: jax.jit(jax.checkpoint(lambda a: a @ y))(x), product),
    }
    function, want = cases[by]
    assert flops(jax.make_jaxpr(function)()) == want


def test_products_in_this_machine_s_own_text():
    text = jax.jit(lambda x: jnp.tanh(x @ x) @ x).lower(np.ones((64, 64), np.float32)).compile()
    assert matrix_products(text.as_text()) in (1, 2)  # XLA's CPU may put them into one call
    assert sendings(text.as_text(), [0]) == []


LOOP = """
%body (p: (s32[], f32[8,8])) -> (s32[], f32[8,8]) {
  %gathered = f32[8,8]{1,0} all-gather(%part), channel_id=1, replica_groups={{0,1},{2,3}}
  %product = f32[8,8]{1,0} dot(%gathered, %gathered), lhs_contracting_dims={1}
  ROOT %tuple = (s32[], f32[8,8]{1,0}) tuple(%next, %product)
}

%condition (p: (s32[], f32[8,8])) -> pred[] {
  %end = s32[]{:T(128)} END, metadata={op_name="jit(step)"}
  ROOT %less = pred[] compare(%i, %end), direction=LT
}

ENTRY %main (x: f32[8,8]) -> f32[8,8] {
  %all-reduce-start = f32[8,8]{1,0} all-reduce-start(%x), channel_id=2, replica_groups={}
  %while.1 = (s32[], f32[8,8]{1,0}) while(%init), condition=%condition, body=%body, TRIPS
  %all-reduce-done = f32[8,8]{1,0} all-reduce-done(%all-reduce-start)
  ROOT %after = f32[8,8]{1,0} dot(%x, %all-reduce-done), lhs_contracting_dims={1}
}
"""


@pytest.mark.parametrize(
    ("trips", "end", "times"),
    [
        ('backend_config={"known_trip_count":{"n":"24"}}', "parameter(1)", 24),
        ("backend_config={}", "constant(24)", 24),
        ("backend_config={}", "parameter(1)", 1),
    ],
)
def test_what_is_in_a_loop_counts_as_often_as_it_runs(trips, end, times):
    text = HEAD + LOOP.replace("TRIPS", trips).replace("END", end)
    inside, around = sendings(text, TWO_HOMES)
    assert (inside.collective.kind, inside.times) == ("all-gather", times)
    assert inside.sent == times * 128
    assert (around.times, around.overlapped) == (1, times)
    assert matrix_products(text) == times + 1


def test_a_scan_in_this_machine_s_own_text():
    """Its products, and the bytes that they read and write: those of two matrices and one."""

    def seven(x):
        return jax.lax.scan(lambda c, _: (jnp.tanh(c @ c), None), x, length=7)[0]

    x = jnp.ones((64, 64), jnp.float32)
    assert matrix_products(jax.jit(seven).lower(x).compile().as_text()) == 7
    assert product_bytes(jax.make_jaxpr(seven)(x)) == 7 * 3 * 64 * 64 * 4


def test_operations_of_a_map_over_a_worker_s_devices():
    """What each of the two does is done by both; in a map over workers it is of one worker."""
    mesh = jax.make_mesh((2, 2), ("worker", "fsdp"), axis_types=(AxisType.Auto,) * 2)
    rows = lambda name: {"in_specs": PartitionSpec(name), "out_specs": PartitionSpec(name)}

    def one(x):
        inner = jax.shard_map(lambda x: x @ x.T, **rows("fsdp"), axis_names={"fsdp"})
        return inner(x[0])[None]

    of_all = jax.shard_map(one, mesh=mesh, **rows("worker"), axis_names={"worker"})
    traced = jax.make_jaxpr(of_all)(jnp.ones((2, 8, 5)))
    assert flops(traced) == 2 * (2 * 4 * 5 * 4)
