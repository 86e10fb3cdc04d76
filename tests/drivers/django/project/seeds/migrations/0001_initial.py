from django.db import migrations


class Migration(migrations.Migration):
    operations = (migrations.RunSQL("SELECT openmessaging.enqueue('shop.create', jsonb_build_array('seed'))"),)
